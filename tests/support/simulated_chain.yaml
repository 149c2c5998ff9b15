# A retail chain: a head office and 100 branches, described by two site templates.
# It uses no defaults, artifacts, secrets or windows, so that simulated servers can acknowledge it immediately.
schema: tiercast/2
general: {master_domain: acme}
domains:
  acme: {fqdn: acme.example}
  branch: {fqdn: branch.acme.example}

variables: {tax: "19", version: "1"}     # a site, a server or a role can override these

templates:
  pg:
    type: process
    params:
      user: postgres
      stateful: true
      pre_start: [sh, -c, "test -f data/PG_VERSION || /usr/lib/postgresql/15/bin/initdb -N -D data -A scram-sha-256 --pwfile /srv/secrets/db"]
      command: [/usr/lib/postgresql/15/bin/postgres, -D, data, -k, "{state}", -h, "{address}", -c, "hba_file={files}/hba.conf"]
      files: {hba.conf: "local all all peer\nhost all all samenet scram-sha-256\n"}
      reload: SIGHUP
      applied: ["true"]
      stop: {signal: SIGINT, timeout: 30s}
      ready: {tcp: 5432}
  redis:
    type: process
    params:
      user: redis
      command: [redis-server, --bind, "{address}", --protected-mode, "no"]
      ready: {tcp: 6379}
  web:
    type: process
    params:
      user: www-data
      command: [/usr/sbin/nginx, -e, stderr, -c, "{files}/nginx.conf", -g, daemon off;]
      check: [/usr/sbin/nginx, -e, stderr, -t, -q, -c, "{files}/nginx.conf"]
      files:
        nginx.conf: |
          pid {state}/nginx.pid;
          events {}
          http {
            access_log off;
            client_body_temp_path {state}/body; proxy_temp_path {state}/proxy;
            fastcgi_temp_path {state}/fastcgi; uwsgi_temp_path {state}/uwsgi; scgi_temp_path {state}/scgi;
            upstream shops { include {files}/shops.conf; }
            server { listen {address}:8080; location / { proxy_pass http://shops; } }
          }
        shops.conf:
          template: '{% for shop in roles(like="shop") %}server {{ shop.address }}:8000;{{ " " if not loop.last }}{% endfor %}'
      reload: SIGHUP
      applied: ["true"]
      ready: {tcp: 8080}
  shop:
    type: process
    params:
      user: www-data
      pre_start: [sh, "{files}/fetch.sh", "{var:version}"]
      command: [python3, "releases/{var:version}/shop.py"]
      environment:                       # `pg` and `redis` are those of the shop's own branch
        {BIND: "{address}", TAX: "{var:tax}", DB: "{address:pg}", REDIS: "{address:redis}", PEERS: "{var:peers}"}
      files:
        fetch.sh: |
          set -e
          test -d "releases/$1" && exit 0
          rm -rf new; mkdir -p new releases
          curl -fsS -C - -o "shop-$1.tgz" "http://{address:repo}:8090/shop-$1.tgz"
          tar xzf "shop-$1.tgz" -C new && rm "shop-$1.tgz" && mv new "releases/$1"
      ready: {http: {port: 8000}}
  backup:                                # dumps the database every night
    type: process
    params:
      user: postgres
      command: [sh, "{files}/nightly.sh"]
      environment: {DB: "{address:pg}"}
      files:
        nightly.sh: |
          while :; do
            sleep $(( (93600 - $(date +%s) % 86400) % 86400 + 1 ))
            PGPASSWORD=$(cat /srv/secrets/db) pg_dumpall -h "$DB" -U postgres -f "dump-$(date +%a).sql" || echo "BACKUP FAILED"
          done

site_templates:
  branch:                                # two servers
    type: communication
    domains: [branch]
    names: {role: "{role}-{site}"}
    servers: {a: "{var:net}.11", b: "{var:net}.12"}
    roles:
      ic: {type: ic, order: 1}
      pg: {like: pg}
      redis: {like: redis}
      backup: {like: backup}
      web: {like: web}
      shop-a: {like: shop, name: "shop-{site}-a", variables: {peers: "{address:shop-b}"}}
      shop-b: {like: shop, name: "shop-{site}-b", variables: {peers: "{address:shop-a}"}}
    structure:
      a: [ic, web, shop-a]
      b: [pg, redis, backup, shop-b]
  large-branch:                          # a third server takes over the databases
    like: branch
    servers: {c: "{var:net}.13"}
    roles:
      shop-a: {variables: {peers: "{address:shop-b},{address:shop-c}"}}
      shop-b: {variables: {peers: "{address:shop-a},{address:shop-c}"}}
      shop-c: {like: shop, name: "shop-{site}-c", variables: {peers: "{address:shop-a},{address:shop-b}"}}
    structure:
      c: [pg, redis, backup, shop-c]

sites:
  hq: {type: master_communication, domains: [acme]}
  b001: {like: branch, variables: {net: 10.1.1}}
  b002: {like: large-branch, variables: {net: 10.1.2, tax: "7"}}
  b003: {like: branch, variables: {net: 10.1.3}}
  b004: {like: large-branch, variables: {net: 10.1.4}}
  b005: {like: branch, variables: {net: 10.1.5}}
  b006: {like: large-branch, variables: {net: 10.1.6}}
  b007: {like: branch, variables: {net: 10.1.7}}
  b008: {like: large-branch, variables: {net: 10.1.8}}
  b009: {like: branch, variables: {net: 10.1.9}}
  b010: {like: large-branch, variables: {net: 10.1.10}}
  b011: {like: branch, variables: {net: 10.1.11}}
  b012: {like: large-branch, variables: {net: 10.1.12, tax: "7"}}
  b013: {like: branch, variables: {net: 10.1.13}}
  b014: {like: large-branch, variables: {net: 10.1.14}}
  b015: {like: branch, variables: {net: 10.1.15}}
  b016: {like: large-branch, variables: {net: 10.1.16}}
  b017: {like: branch, variables: {net: 10.1.17}}
  b018: {like: large-branch, variables: {net: 10.1.18}}
  b019: {like: branch, variables: {net: 10.1.19}}
  b020: {like: large-branch, variables: {net: 10.1.20}}
  b021: {like: branch, variables: {net: 10.1.21}}
  b022: {like: large-branch, variables: {net: 10.1.22, tax: "7"}}
  b023: {like: branch, variables: {net: 10.1.23}}
  b024: {like: large-branch, variables: {net: 10.1.24}}
  b025: {like: branch, variables: {net: 10.1.25}}
  b026: {like: large-branch, variables: {net: 10.1.26}}
  b027: {like: branch, variables: {net: 10.1.27}}
  b028: {like: large-branch, variables: {net: 10.1.28}}
  b029: {like: branch, variables: {net: 10.1.29}}
  b030: {like: large-branch, variables: {net: 10.1.30}}
  b031: {like: branch, variables: {net: 10.1.31}}
  b032: {like: large-branch, variables: {net: 10.1.32, tax: "7"}}
  b033: {like: branch, variables: {net: 10.1.33}}
  b034: {like: large-branch, variables: {net: 10.1.34}}
  b035: {like: branch, variables: {net: 10.1.35}}
  b036: {like: large-branch, variables: {net: 10.1.36}}
  b037: {like: branch, variables: {net: 10.1.37}}
  b038: {like: large-branch, variables: {net: 10.1.38}}
  b039: {like: branch, variables: {net: 10.1.39}}
  b040: {like: large-branch, variables: {net: 10.1.40}}
  b041: {like: branch, variables: {net: 10.1.41}}
  b042: {like: large-branch, variables: {net: 10.1.42, tax: "7"}}
  b043: {like: branch, variables: {net: 10.1.43}}
  b044: {like: large-branch, variables: {net: 10.1.44}}
  b045: {like: branch, variables: {net: 10.1.45}}
  b046: {like: large-branch, variables: {net: 10.1.46}}
  b047: {like: branch, variables: {net: 10.1.47}}
  b048: {like: large-branch, variables: {net: 10.1.48}}
  b049: {like: branch, variables: {net: 10.1.49}}
  b050: {like: large-branch, variables: {net: 10.1.50}}
  b051: {like: branch, variables: {net: 10.1.51}}
  b052: {like: large-branch, variables: {net: 10.1.52, tax: "7"}}
  b053: {like: branch, variables: {net: 10.1.53}}
  b054: {like: large-branch, variables: {net: 10.1.54}}
  b055: {like: branch, variables: {net: 10.1.55}}
  b056: {like: large-branch, variables: {net: 10.1.56}}
  b057: {like: branch, variables: {net: 10.1.57}}
  b058: {like: large-branch, variables: {net: 10.1.58}}
  b059: {like: branch, variables: {net: 10.1.59}}
  b060: {like: large-branch, variables: {net: 10.1.60}}
  b061: {like: branch, variables: {net: 10.1.61}}
  b062: {like: large-branch, variables: {net: 10.1.62, tax: "7"}}
  b063: {like: branch, variables: {net: 10.1.63}}
  b064: {like: large-branch, variables: {net: 10.1.64}}
  b065: {like: branch, variables: {net: 10.1.65}}
  b066: {like: large-branch, variables: {net: 10.1.66}}
  b067: {like: branch, variables: {net: 10.1.67}}
  b068: {like: large-branch, variables: {net: 10.1.68}}
  b069: {like: branch, variables: {net: 10.1.69}}
  b070: {like: large-branch, variables: {net: 10.1.70}}
  b071: {like: branch, variables: {net: 10.1.71}}
  b072: {like: large-branch, variables: {net: 10.1.72, tax: "7"}}
  b073: {like: branch, variables: {net: 10.1.73}}
  b074: {like: large-branch, variables: {net: 10.1.74}}
  b075: {like: branch, variables: {net: 10.1.75}}
  b076: {like: large-branch, variables: {net: 10.1.76}}
  b077: {like: branch, variables: {net: 10.1.77}}
  b078: {like: large-branch, variables: {net: 10.1.78}}
  b079: {like: branch, variables: {net: 10.1.79}}
  b080: {like: large-branch, variables: {net: 10.1.80}}
  b081: {like: branch, variables: {net: 10.1.81}}
  b082: {like: large-branch, variables: {net: 10.1.82, tax: "7"}}
  b083: {like: branch, variables: {net: 10.1.83}}
  b084: {like: large-branch, variables: {net: 10.1.84}}
  b085: {like: branch, variables: {net: 10.1.85}}
  b086: {like: large-branch, variables: {net: 10.1.86}}
  b087: {like: branch, variables: {net: 10.1.87}}
  b088: {like: large-branch, variables: {net: 10.1.88}}
  b089: {like: branch, variables: {net: 10.1.89}}
  b090: {like: large-branch, variables: {net: 10.1.90}}
  b091: {like: branch, variables: {net: 10.1.91}}
  b092: {like: large-branch, variables: {net: 10.1.92, tax: "7"}}
  b093: {like: branch, variables: {net: 10.1.93}}
  b094: {like: large-branch, variables: {net: 10.1.94}}
  b095: {like: branch, variables: {net: 10.1.95}}
  b096: {like: large-branch, variables: {net: 10.1.96}}
  b097: {like: branch, variables: {net: 10.1.97}}
  b098: {like: large-branch, variables: {net: 10.1.98}}
  b099: {like: branch, variables: {net: 10.1.99}}
  b100: {like: large-branch, variables: {net: 10.1.100}}

servers:
  hq1: {interfaces: {lan: 10.0.0.11}}
  hq2: {interfaces: {lan: 10.0.0.12}}
roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  ic-hq: {type: ic, order: 1}
  repo:                                  # serves the releases of the shop
    type: process
    params:
      user: www-data
      command: [/usr/sbin/nginx, -e, stderr, -c, "{files}/nginx.conf", -g, daemon off;]
      files:
        nginx.conf: |
          pid {state}/nginx.pid;
          events {}
          http {
            access_log off;
            client_body_temp_path {state}/body; proxy_temp_path {state}/proxy;
            fastcgi_temp_path {state}/fastcgi; uwsgi_temp_path {state}/uwsgi; scgi_temp_path {state}/scgi;
            server { listen {address}:8090; root /srv/repo; }
          }
      reload: SIGHUP
      applied: ["true"]
      ready: {tcp: 8090}
structure:
  hq:
    hq1: [mic1, dc1, ws1, ic-hq]
    hq2: [repo]
