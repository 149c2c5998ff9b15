# Two sites of three servers each, all on one machine with a loopback address for each server.
# `tiercast demo` applies this document after it has set up the first server.
schema: tiercast/2

templates:
  web:                             # the settings of every role with `like: web`
    type: process
    params:
      command: [python3, -m, http.server, "8080", --bind, "{address}", --directory, "{files}"]
      files:
        index.html: |
          {role} on {server} in {site}
      reload: SIGCONT              # http.server reads its files on every request, so it can ignore this signal
      applied: ["true"]            # and the reload needs no confirmation
      ready: {tcp: 8080}
      stop: {signal: SIGTERM, timeout: 5s}

sites:
  central:                         # the first server, c1, also runs the coordinator and the web UI
    servers:
      c1: {address: 127.0.10.1, roles: [icc1, greetc1]}
      c2: {address: 127.0.10.2, roles: [webc1, greetc2]}
      c3: {address: 127.0.10.3, roles: [webc2, greetc3]}
  north:
    description: a branch, sometimes out of reach
    servers:
      n1: {address: 127.0.20.1, roles: [icn1, greetn1], labels: {rack: a}}
      n2: {address: 127.0.20.2, roles: [webn1, greetn2], labels: {rack: a}}
      n3: {address: 127.0.20.3, roles: [webn2, greetn3], labels: {rack: b}}

roles:
  # Each site has a relay, which caches the configuration for the site's servers.
  icc1: {type: relay}
  icn1: {type: relay}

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
