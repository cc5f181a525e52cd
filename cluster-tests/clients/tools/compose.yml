services:
  web:
    build: site
    command: sh -c 'echo serving; exec httpd -f -h /www'
    ports: ["8081:80"]
    restart: unless-stopped
    cpus: 0.5
    mem_limit: 64m
    security_opt: ["no-new-privileges:true"]
    healthcheck: {test: wget -qO- http://127.0.0.1/, interval: 1s}
    networks:
      default: {aliases: [shopfront]}
      back: {ipv4_address: 198.18.7.7}
  client:
    image: busybox
    command: sleep 1000
    depends_on:
      web: {condition: service_healthy}
    volumes: ["data:/data"]
    tmpfs: [/scratch]
volumes:
  data:
networks:
  back:
    internal: true
    ipam: {config: [{subnet: 198.18.7.0/24}]}
