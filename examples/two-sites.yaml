# Two sites of three servers each, all on one machine with a loopback address for each server.
# `tiercast demo` applies this document after it has set up the first server.
schema: tiercast/1
general:
  master_domain: acme

domains:
  acme: {fqdn: acme.example}
  branch: {fqdn: branch.acme.example}

templates:
  web:                             # the settings of every role with `like: web`
    type: process
    params:
      command: [python3, -m, http.server, "8080", --bind, "{address}", --directory, "{files}"]
      files:
        index.html: |
          {role} on {server} in {site}
      reload: SIGCONT              # http.server reads its files on every request, so it can ignore this signal
      ready: {tcp: 8080}
      stop: {signal: SIGTERM, timeout: 5s}

sites:
  central:
    type: master_communication
    domains: [acme]
    description: where the coordinator is
  north:
    type: communication
    domains: [branch]
    description: a branch, sometimes out of reach

servers:
  c1:
    interfaces: {lan: "127.0.10.1"}
  c2:
    interfaces: {lan: "127.0.10.2"}
  c3:
    interfaces: {lan: "127.0.10.3"}
  n1:
    interfaces: {lan: "127.0.20.1"}
    labels: {rack: a}
  n2:
    interfaces: {lan: "127.0.20.2"}
    labels: {rack: a}
  n3:
    interfaces: {lan: "127.0.20.3"}
    labels: {rack: b}

roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  icc1: {type: ic, order: 1}
  icn1: {type: ic, order: 1}

  # Two web servers on each site, from the template; webn2 uses another port.
  webc1: {like: web}
  webc2: {like: web}
  webn1: {like: web}
  webn2:
    like: web
    params:
      command: [python3, -m, http.server, "8081", --bind, "{address}", --directory, "{files}"]
      ready: {tcp: 8081}

  # A greeter responds with `<greeting> from <role> revision <n>`. A new greeting needs no restart.
  greetc1: {type: greeter, params: {port: 9001, greeting: good day}}
  greetc2: {type: greeter, params: {port: 9002, greeting: good day}}
  greetc3: {type: greeter, params: {port: 9003, greeting: good day}}
  greetn1: {type: greeter, params: {port: 9011, greeting: moin}}
  greetn2: {type: greeter, params: {port: 9012, greeting: moin}}
  greetn3: {type: greeter, params: {port: 9013, greeting: moin}}

structure:
  central:
    c1:
      - mic1
      - dc1
      - ws1
      - icc1
      - greetc1
    c2:
      - webc1
      - greetc2
    c3:
      - webc2
      - greetc3
  north:
    n1:
      - icn1
      - greetn1
    n2:
      - webn1
      - greetn2
    n3:
      - webn2
      - greetn3

requirements:
  every_communication_site: [ic]
