# A minimal system: one site, one server and one program.
# After each change, check it with `tiercast validate small.yaml`.
schema: tiercast/1
general:
  master_domain: acme              # a name from `domains`; it can never change

domains:
  acme: {fqdn: acme.example}

sites:
  central:
    type: master_communication     # runs the coordinator as well as ordinary roles
    domains: [acme]

servers:
  c1:
    interfaces: {lan: "127.0.10.1"}

roles:
  mic1: {type: mic, order: 1}      # the coordinator
  dc1: {type: dc, order: 1}        # the domain centre
  ws1: {type: ws, order: 1}        # the API and the web UI
  icc1: {type: ic, order: 1}       # the site relay
  web1:
    type: process                  # any program
    params:
      user: nobody                 # omit this line if the server agent does not run as root
      command: [python3, -m, http.server, "8080", --bind, "{address}", --directory, "{files}"]
      files:
        index.html: |
          hello from {role} on {server}
      ready: {tcp: 8080}

structure:                         # which role runs on which server
  central:
    c1:
      - mic1
      - dc1
      - ws1
      - icc1
      - web1
