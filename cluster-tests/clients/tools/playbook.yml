# Each module compares what it would send with what the daemon shows, and replaces the object if they differ.
- hosts: all
  gather_facts: false
  collections: [community.docker]
  tasks:
    - docker_image_pull: {name: busybox}
    - docker_volume: {name: files, labels: {team: shop}}
    - docker_network:
        name: inner
        enable_ipv6: false
        driver_options: {com.docker.network.bridge.enable_icc: "true", com.docker.network.driver.mtu: "1400"}
        ipam_config: [{subnet: 198.18.8.0/24, gateway: 198.18.8.1, iprange: 198.18.8.128/25}]
    - docker_network: {name: mesh, driver: overlay, attachable: true, enable_ipv6: false}
    - docker_network: {name: sealed, driver: overlay, driver_options: {encrypted: "true"}}
    - docker_container:
        name: plain
        image: busybox
        command: [sleep, "1000"]
        comparisons: {"*": strict, networks: ignore}
    - docker_container:
        name: rich
        image: busybox
        command: [sleep, "1000"]
        env: {B: "2", A: "1"}
        labels: {team: shop}
        user: nobody
        hostname: rich
        restart_policy: unless-stopped
        published_ports: ["8082:80", "127.0.0.1:8083:81/udp"]
        volumes: ["files:/files", "/etc/hostname:/host:ro"]
        tmpfs: ["/scratch:size=1m"]
        networks: [{name: inner, aliases: [other], ipv4_address: 198.18.8.9}]
        etc_hosts: {db: 198.18.8.10}
        dns_search_domains: [example.org]
        capabilities: [net_admin]
        cap_drop: [MKNOD]
        security_opts: ["no-new-privileges:true"]
        sysctls: {net.core.somaxconn: 99}
        ulimits: ["nofile:512:1024"]
        cpu_period: 50000
        cpu_quota: 25000
        memory: 64M
        pids_limit: 99
        shm_size: 8M
        ipc_mode: shareable
        stop_timeout: 0
        log_driver: json-file
        log_options: {max-size: 1m}
        healthcheck: {test: [CMD, "true"], interval: 1m}
    - docker_swarm: {state: present, task_history_retention_limit: 3, labels: {site: a}}
    - docker_secret: {name: password, data: sesame}
    - docker_config: {name: settings, data: blue}
    - docker_swarm_service: {name: plain, image: busybox, args: [sleep, "1000"], stop_grace_period: 1s}
    - docker_swarm_service:
        name: rich
        image: busybox
        command: httpd -f
        replicas: 2
        env: {A: "1"}
        labels: {team: shop}
        container_labels: {tier: web}
        networks: [{name: mesh, aliases: [web]}]
        publish: [{published_port: 8084, target_port: 80}]
        mounts: [{source: files, target: /files, type: volume}, {source: /etc, target: /host, readonly: true}]
        secrets: [{secret_name: password}]
        configs: [{config_name: settings, filename: /settings}]
        limits: {cpus: 0.5, memory: 64M}
        placement: {constraints: [node.role == manager]}
        restart_config: {condition: on-failure, delay: 1s, max_attempts: 3}
        update_config: {parallelism: 2, order: start-first, failure_action: rollback}
        logging: {driver: json-file, options: {max-size: 1m}}
        healthcheck: {test: [CMD, "true"], interval: 1s}
        stop_grace_period: 1s
