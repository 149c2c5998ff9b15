# A retail chain of 100 branches, with two applications, secrets, a standby database, nightly backups and maintenance windows.
# The head office and the site relays come from the defaults, so the document fits any system from `server init`.
# Each branch server needs python3, nginx and redis-server. Upload the first release of the shop, and then apply:
#
#   tiercast example shop > shop.py
#   tiercast artifact put shop.py --name shop/1
#   tiercast apply chain.yaml
schema: tiercast/2

keys: {outbox: ["sales/{site}/{server}/"]}   # at the head office: `tiercast kv take sales/ -- cat`

grants:                                  # what each team may run; a token with the scope `deploy:NAME` lets it release
  signs: {users: [nobody]}
  shop: {users: [www-data, redis], keys: [sales/]}

applications:                            # each is released on its own, as in `tiercast apply --app signs chain.yaml`
  signs:
    variables: {banner: Welcome}
    window: "05:00-07:00"                # instead of the window of the site
    rollout: {replace: true}             # a new release replaces one that is still in its stages
    templates:
      signs:
        type: process
        params:
          user: nobody
          command: [python3, -m, http.server, "8090", --bind, "{address}", --directory, "{files}"]
          files: {index.html: "<h1>{var:banner}</h1>"}
          ready: {tcp: 8090}
  shop:
    variables: {tax: "19", version: "1"}     # a site, a server or a role can override these
    rollout: {replace: true}
    templates:
      shop:
        type: process
        params:
          user: www-data
          artifacts: {app: "shop/{var:version}"}   # each branch downloads a release once
          secrets:
            db: {from: "shop/db/{site}", generate: true, environment: DB_PASSWORD}
          command: [python3, "{artifact:app}/shop.py"]
          environment:                   # `{address:db1}` follows the active database of the shop's own branch
            {BIND: "{address}", TAX: "{var:tax}", DB: "{address:db1}"}
          keys: [sales/]                 # each POST is a sale, whose receipt waits while the branch is offline
          ready: {tcp: 8000}
      web:                               # spreads the requests over the shops of the branch
        type: process
        params:
          user: www-data
          command: [/usr/sbin/nginx, -e, stderr, -c, "{files}/nginx.conf", -g, daemon off;]
          check: [sh, -c, "/usr/sbin/nginx -e stderr -t -q -c {files}/nginx.conf && ls /proc > {state}/pids"]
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
            shops.conf:                  # with max_fails=0, nginx uses a shop again as soon as it has restarted
              template: '{% for shop in roles(like="shop") %}server {{ shop.address }}:8000 max_fails=0; {% endfor %}'
          reload: SIGHUP                 # `applied` waits for a worker that `check` has not listed
          applied: [sh, -c, "pgrep -of 'worker process *$' -P $(cat {state}/nginx.pid) | grep -qvxFf {state}/pids"]
          ready: {tcp: 8080}
      db:                                # one instance of the group is active, and the other is its standby
        type: process
        group: db
        params:
          user: redis
          secrets:
            db: {from: "shop/db/{site}", generate: true, environment: REDISCLI_AUTH}
          command: [redis-server, "{files}/redis.conf"]
          standby: [redis-server, "{files}/redis.conf", --replicaof, "{active}", "6379"]
          synced: [sh, -c, "redis-cli -e -h {address} info replication | grep master_link_status:up"]
          promote: [redis-cli, -e, -h, "{address}", replicaof, "no", one]
          position: [sh, "{files}/position.sh"]
          pre_start: [sh, "{files}/snapshot.sh"]
          data_directory: "{state}"
          files:
            redis.conf: |
              bind {address}
              dir {state}
              requirepass "{secret_json:db}"
              masterauth "{secret_json:db}"
              appendonly yes
              repl-diskless-sync-delay 0
              repl-ping-replica-period 1
              repl-timeout 10
            position.sh: |
              (redis-cli -e -h {address} info replication || redis-check-rdb dump.rdb) 2>/dev/null |
                sed -En 's/^master_repl_offset:([0-9]+).*/\1/p; s/.*repl-offset = .([0-9]+).*/\1/p'
            snapshot.sh: |               # with `appendonly`, Redis would ignore an existing snapshot
              [ -e appendonlydir ] || [ -e appendonly.aof ] || [ ! -e dump.rdb ] ||
                { cp dump.rdb aof.tmp && sync aof.tmp && mv aof.tmp appendonly.aof; }
          ready: {tcp: 6379}
          health: {exec: [redis-cli, -h, "{address}", ping], timeout: 3s, restart_after: 3}
          stop: {timeout: 20s}
      backup:                            # keeps one dump for each day of the week, even while the branch is offline
        type: job
        params:
          user: redis
          secrets:
            db: {from: "shop/db/{site}", generate: true, environment: REDISCLI_AUTH}
          command: [sh, "{files}/backup.sh"]
          files:
            backup.sh: |
              redis-cli -e -h {address:db1} --rdb new.rdb && mv new.rdb "$(date +%a).rdb"
          schedule: "0 21 * * *"
          catch_up: true

site_templates:
  branch:                                # two servers behind NAT
    network: private
    timezone: Europe/Berlin
    window: "22:00-05:00"                # programs restart at night; `rollout resume --now` ends the wait
    roles:
      shop: {like: shop, run_on: all}
      signs: {like: signs, run_on: all}
      web: {like: web}
      db1: {like: db}
      db2: {like: db}
      backup: {like: backup}
    servers:
      a: {address: "{var:net}.11", roles: [web, db1]}
      b: {address: "{var:net}.12", roles: [db2, backup]}
  large-branch:                          # with three servers, the standby takes over even while the branch is offline
    like: branch
    window: "Sun 02:00-06:00"
    servers: {c: "{var:net}.13"}

sites:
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
