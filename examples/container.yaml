# A vendor's container image that Podman runs on a branch server. The server needs Podman, but no registry.
# The image serves HTTP on port 8080, keeps its data in /data, and reads its password from /run/secrets/password.
#
#   podman save --output image.tar IMAGE
#   tiercast artifact put image.tar --name kiosk/1
#   tiercast secret put kiosk/north --generate
#   tiercast apply container.yaml
schema: tiercast/2
sites:
  north:
    servers:
      n1: {address: 10.2.0.21, roles: [kiosk]}

roles:
  kiosk:
    type: process
    params:
      artifacts: {image: kiosk/1}
      secrets: {password: {from: "kiosk/{site}"}}
      pre_start: [mkdir, -p, "{state}/data"]
      command:
        - podman
        - --cgroup-manager=cgroupfs     # otherwise, systemd would stop the container out of order at shutdown
        - run
        - --name=tiercast-{role}
        - --replace                     # a power cut leaves the old container behind
        - --rm
        - --rmi                         # old versions do not fill the disk
        - --log-driver=none             # the output goes to `tiercast logs`
        - --network=host
        - --volume={state}/data:/data:U # U gives the files to the image's user
        - --volume={secret:password}:/run/secrets/password:ro,U
        - docker-archive:{artifact:image}/image.tar
      ready: {http: {port: 8080, path: /}}
      stop: {timeout: 30s}
