version: "3.8"
services:
  traefik:
    image: debian
    command:
      - traefik
      - --entrypoints.web.address=:80
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=shop_front
      - --providers.swarm.refreshseconds=1
      - --global.checknewversion=false
    ports: ["8080:80"]
    networks: [front]
    volumes: ["${SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro"]
    deploy:
      mode: global
      placement: {constraints: [node.role == manager]}
  web:
    image: debian
    command: nginx -g "daemon off;"
    stop_signal: SIGQUIT
    configs: [{source: nginx, target: /etc/nginx/nginx.conf}]
    networks: [front, back]
    deploy:
      replicas: 2
      restart_policy: {delay: 1s}
      update_config: {order: start-first, failure_action: rollback}
      labels:
        traefik.enable: "true"
        traefik.http.routers.web.rule: Host(`shop.example`)
        traefik.http.services.web.loadbalancer.server.port: "80"
  db:
    image: debian
    user: postgres
    environment: {PGDATA: /data, PASSWORD: "${PASSWORD:?}"}
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/PG_VERSION ]; then
          echo "$$PASSWORD" >/dev/shm/password
          initdb --no-sync --auth=scram-sha-256 --pwfile=/dev/shm/password
        fi
        exec postgres -c 'listen_addresses=*' -c hba_file=/run/secrets/access
    stop_signal: SIGINT
    secrets: [{source: access, uid: "999", mode: 0400}]
    volumes: ["data:/data"]
    networks: [back]
    healthcheck: {test: [CMD, pg_isready, -h, localhost], interval: 1s, start_period: 2m}
    deploy:
      resources: {limits: {memory: 512M}}
configs:
  nginx: {file: nginx.conf}
secrets:
  access: {file: pg_hba.conf}
volumes:
  data:
networks:
  front:
  back: {attachable: true, internal: true}
