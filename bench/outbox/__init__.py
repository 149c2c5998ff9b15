"""`tiercast bench outbox`: how fast returning branches deliver their backlogs, compared with etcd and NATS."""
