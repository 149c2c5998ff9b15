schema: tiercast/2
keys: {history: [/kv/]}
sites:
  central:
    type: master
    servers:
      dev: {address: 127.0.0.1, roles: [hello]}
roles:
  hello:
    type: process
    params: {command: [sh, -c, "echo Hello from {server}; exec sleep infinity"]}
