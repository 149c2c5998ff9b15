# A web program with RQ workers, as a supervisord file would describe them. nginx is the only program that the
# branch's network can reach. A release waits until each worker has finished its job.
# The server needs nginx, Redis and RQ (on Debian: nginx, redis-server and python3-rq).
#
#   tiercast example reports > reports.py
#   tiercast artifact put reports.py --name reports/1
#   tiercast apply workers.yaml
schema: tiercast/2
variables: {release: "1"}
sites:
  north:
    servers:
      n1: {address: 10.2.0.21, roles: [queue, backend, proxy, worker]}

roles:
  queue:
    type: process
    params:
      user: redis
      stateful: true
      command: [redis-server, --bind, 127.0.0.1, --port, "11000", --appendonly, "yes"]
      ready: {tcp: 11000, address: 127.0.0.1}
  backend:
    like: application
    params:
      command: [/usr/bin/python3, -m, reports, "8000"]
      ready: {http: {port: 8000}, address: 127.0.0.1}
  worker:
    like: rq
    count: 2                                # worker-1 and worker-2
    params:
      environment: {WORKER: "{index}"}
  proxy:
    type: process
    params:
      user: www-data
      command: [nginx, -e, stderr, -c, "{files}/nginx.conf", -g, daemon off;]
      files:
        nginx.conf: |
          pid {state}/nginx.pid;
          events {}
          http {
            access_log off;
            client_body_temp_path {state}/body; proxy_temp_path {state}/proxy;
            fastcgi_temp_path {state}/fastcgi; uwsgi_temp_path {state}/uwsgi; scgi_temp_path {state}/scgi;
            server { listen {address}:8080; location / { proxy_pass http://127.0.0.1:8000; } }
          }
      ready: {tcp: 8080}

templates:
  application:
    type: process
    params:
      user: www-data
      artifacts: {app: "reports/{var:release}"}
      environment:
        PYTHONPATH: "{artifact:app}"
        PYTHONUNBUFFERED: "1"
        RELEASE: "{var:release}"
        RQ_REDIS_URL: redis://127.0.0.1:11000
      start_after: [queue]
  rq:
    like: application
    params:
      command: [/usr/bin/rq, worker]
      stop: {timeout: 30m, scope: main}     # RQ runs each job in a child process, and waits for it
