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
    like: container
    params:
      artifacts: {image: kiosk/1}
      secrets: {password: {from: "kiosk/{site}"}}
      command: ["{files}/run", --data=/data, "--secret={secret:password}", "--publish={address}:8080:8080"]
      ready: {http: {port: 8080, path: /}}

templates:
  # The command is "{files}/run" with any options of `podman run`, and these:
  #   --data=PATH             keeps the container's PATH in a folder of the role's state directory
  #   --secret={secret:KEY}   provides the file /run/secrets/KEY
  #   -- COMMAND...           replaces the image's command
  # The container gets the role's `environment`. Other containers reach it by the role's name, and nobody else does
  # unless a port is published. `tiercast exec --as ROLE` runs as root on the host; to enter the container, run
  #   tiercast exec --as ROLE -t -- podman exec -it tiercast-ROLE sh
  container:
    type: process
    params:
      user: root                            # for Podman; the image decides the container's user
      stop: {timeout: 30s, scope: main}     # Podman passes the signal to the container's first process
      post_stop: [podman, rm, --force, --ignore, --time=0, "tiercast-{role}"]
      files:
        run:
          mode: "0700"
          text: |
            #!/bin/bash
            set -eu
            subnet=10.89.77 hosts="{state}/../../containers.hosts" options=()

            # Names come from a shared hosts file, because Podman's DNS server would stop with the role that started it.
            {
              flock 9
              podman network exists tiercast || podman network create --disable-dns --subnet=$subnet.0/24 tiercast
              [ -s "$hosts" ] || { echo "127.0.0.1 localhost" >&9; chmod 644 "$hosts"; }
              grep -q "^[0-9.]* {role} " "$hosts" ||
                echo "$subnet.$(($(wc -l < "$hosts") + 1)) {role} ${TIERCAST_ROLE#"{site}-"}" >&9
            } 9>> "$hosts"
            ip=$(grep "^[0-9.]* {role} " "$hosts" | cut -d " " -f 1)

            # Variables are passed by name, so that no secret appears in a command line.
            while IFS= read -r -d "" variable; do
              case $variable in
                PATH=* | HOME="{state}" | LANG=C.UTF-8 | PWD=* | SHLVL=* | _=* | NOTIFY_SOCKET=* | TIERCAST_*) ;;
                *) options+=("--env=${variable%%=*}") ;;
              esac
            done < <(env -0)

            # For SELinux, Z labels files for this container, and z for all containers.
            while [ $# != 0 ] && [ "$1" != -- ]; do
              value=${1#*=}
              case $1 in
                --data=*)
                  folder="{state}/volumes$value" owner=
                  install -d "${folder%/*}"
                  [ -d "$folder" ] || mkdir -m 755 "$folder"
                  [ -n "$(ls -A "$folder")" ] || owner=,U    # U gives a new folder to the image's user
                  options+=("--volume=$folder:$value:Z$owner") ;;
                --secret=*)
                  mkdir -p -m 700 "$value.d"                 # in memory; any user of the container can read the copy
                  install -m 444 "$value" "$value.d/copy"
                  options+=("--volume=$value.d/copy:/run/secrets/${value##*/}:ro,Z") ;;
                *) options+=("$1") ;;
              esac
              shift
            done

            # Some versions of Podman cannot read a gzipped archive.
            archive=("{artifact:image}"/*)
            if [[ $archive = *gz ]]; then
              gzip -dc "$archive" > "{state}/image.tar"
              archive="{state}/image.tar"
            fi
            image=$(podman pull --quiet "docker-archive:$archive")
            rm -f "{state}/image.tar"

            # With its own cgroup manager, systemd would stop the container out of order at shutdown. A power cut
            # leaves a container to replace. The output goes to `tiercast logs`, and old images do not fill the disk.
            exec podman --cgroup-manager=cgroupfs run --name="tiercast-{role}" --replace --log-driver=none --rm --rmi \
              --network=tiercast --ip="$ip" --volume="$hosts:/etc/hosts:ro,z" "${options[@]}" "$image" "${@:2}"
