# A cluster of three members. Create the shared secret, and start them:
#
#   openssl rand -hex 32 > members.secret    # user 10001 must be able to read the file
#   docker compose up --detach
name: tiercast-cluster

x-member: &member
  image: tiercast
  environment:
    TIERCAST_MEMBERS: c1,c2,c3
    TIERCAST_MEMBERS_SECRET_FILE: /run/secrets/members
  secrets: [members]
  read_only: true
  healthcheck:
    test: tiercast store ready
    interval: 5s
    start_period: 5m
  stop_grace_period: 2m
  restart: unless-stopped

services:
  c1:
    <<: *member
    hostname: c1
    volumes: [c1:/var/lib/tiercast]
    ports: [127.0.0.1:8443:8443]         # the API and the web UI
  c2:
    <<: *member
    hostname: c2
    volumes: [c2:/var/lib/tiercast]
  c3:
    <<: *member
    hostname: c3
    volumes: [c3:/var/lib/tiercast]

secrets:
  members: {file: ./members.secret}

volumes:
  c1:
  c2:
  c3:
