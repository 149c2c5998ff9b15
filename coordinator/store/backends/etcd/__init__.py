"""Uses an external etcd cluster as the store, through etcd's JSON gateway (see docs/design/store.md).

Read the pure modules first: `access` (addresses and credentials), `keys` (the key layout), `messages` (the
gateway's JSON), `transactions` (our transactions in that JSON), `large_values` (values too large for one request)
and `refusals` (etcd's errors). Then read `members` (endpoints), `logins` (the auth token), `grpc_transactions`,
`gateway` (one call with retries), `premises`, `reads`, `watcher`, `shared_watches`, `store` (the `port.Store`
implementation), `administration` (creation, export and cleanup), `space` (size and compaction) and `status`.

This module imports nothing, so that parsing an address does not load the HTTP client.
"""
