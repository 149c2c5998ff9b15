"""`tiercast bench outbox`: how fast returning branches deliver their backlogs, beside etcd and NATS."""
