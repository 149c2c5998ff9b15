"""The document that the recorded commands read."""

VALID = """\
schema: tiercast/1  # ours
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}}
sites:
  central: {type: master, domains: [acme]}
servers:
  c1: {interfaces: {lan: 10.1.0.11}}
roles:
  mic1: {type: mic}
  dc1: {type: dc}
  ws1: {type: ws}
structure:
  central:
    c1: [mic1, dc1, ws1]
"""
