# Tiercast and an application that uses it. Run `make dist` in the checkout, and then `docker compose up` here.
services:
  tiercast:
    build: ../..
    hostname: tiercast
    environment:
      TIERCAST_APP_DIR: /credentials     # receives the application's token and certificate
    volumes:
      - data:/var/lib/tiercast
      - credentials:/credentials
    ports:
      - 127.0.0.1:8443:8443              # the API and the web UI
      - 127.0.0.1:2379:2379              # the etcd API
    healthcheck:
      test: TIERCAST_CONTEXT_FILE=/credentials/contexts.yaml tiercast whoami
      interval: 5s
      start_period: 2m
    stop_grace_period: 2m
    restart: unless-stopped

  app:
    build:
      context: ../..
      dockerfile: examples/compose/app.Dockerfile
    user: "10001"                        # the user of Tiercast, who owns the credentials
    environment:
      TIERCAST_CONTEXT_FILE: /credentials/contexts.yaml
    volumes:
      - credentials:/credentials:ro
    depends_on:
      tiercast: {condition: service_healthy}
    restart: unless-stopped

volumes:
  data:
  credentials:
