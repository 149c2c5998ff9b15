# A branch with published keys, and with its own etcd cluster for locks that must work offline.
# The branch servers need etcd in PATH. Its client port is open to the branch's network; see etcd's security guide.
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}

keys:
  publish: [flags/, "sites/{site}/"]

templates:
  etcd:
    type: process
    params:
      user: nobody
      command:
        - etcd
        - --name={server}
        - --data-dir={state}/data
        - --listen-client-urls=http://{address}:2379
        - --advertise-client-urls=http://{address}:2379
        - --listen-peer-urls=http://{address}:2380
        - --initial-advertise-peer-urls=http://{address}:2380
        - --initial-cluster-token={site}
        - --initial-cluster={site}-a=http://{address:etcd-a}:2380,{site}-b=http://{address:etcd-b}:2380,{site}-c=http://{address:etcd-c}:2380
      ready: {tcp: 2379}
      stateful: true

site_templates:
  branch:
    type: communication
    domains: [branch]
    roles:
      relay: {type: ic, order: 1, params: {etcd_port: 2479}} # the published keys, for etcd clients
      etcd-a: {like: etcd}
      etcd-b: {like: etcd}
      etcd-c: {like: etcd}
    structure: {a: [relay, etcd-a], b: [etcd-b], c: [etcd-c]}

sites:
  central: {type: master, domains: [acme]}
  north: {like: branch, servers: {a: 10.2.0.11, b: 10.2.0.12, c: 10.2.0.13}}

servers: {c1: {interfaces: {lan: 10.1.0.11}}}
roles:
  mic1: {type: mic, order: 1, params: {etcd_port: 2379}}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  ic1: {type: ic, order: 1}
structure: {central: {c1: [mic1, dc1, ws1, ic1]}}
