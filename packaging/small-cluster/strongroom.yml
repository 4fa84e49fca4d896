# A small Strongroom for one machine: one manager on SQLite, and the agent that fills the volumes of your containers.
# docs/how-to/small-cluster.md goes through it, and lists the variables. A project of its own, because compose creates
# volumes before it starts the agent that serves them:
#
#   ./small-cluster start --key FILE
#
# Its project directory is docs/examples/compose, which has the user's settings and a link to this file. Relative paths
# start there.

x-closed: &closed
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 200
  ulimits: {core: 1, memlock: "${STRONGROOM_MEMLOCK:--1}"}
  stop_grace_period: 5s

services:
  m1:
    <<: *closed
    image: strongroom-manager
    build:
      context: ../../..
      target: manager
      args: {BASE_IMAGE: "${BASE_IMAGE:-python:3.14-slim-bookworm}", HOOK_CLIENTS: "${STRONGROOM_HOOK_CLIENTS:-}"}
    restart: always
    networks: [control, api]
    # For the command, and for an agent on this machine.
    ports: ["127.0.0.1:${STRONGROOM_API_PORT:-7443}:7443", "127.0.0.1:${STRONGROOM_JOIN_PORT:-7444}:7444"]
    command: [strongroom, manager, run, --name, m1, --advertise, m1, --unlock-key-file, /run/unlock/key]
    volumes:
      - {type: volume, source: m1-data, target: /var/lib/strongroom}
      - {type: volume, source: m1-run, target: /run/strongroom, volume: {nocopy: true}}
      - {type: volume, source: unlock, target: /run/unlock, read_only: true, volume: {nocopy: true}}

  # Lets the agent in. Founds the cluster if `small-cluster` has not, and leaves the unlock key in m1's memory then.
  bootstrap:
    <<: *closed
    image: strongroom-bootstrap
    build: {context: ../../.., target: bootstrap, args: {BASE_IMAGE: "${BASE_IMAGE:-python:3.14-slim-bookworm}"}}
    networks: [control]
    depends_on: [m1]
    group_add: ["64000"]
    command: [python3, /opt/strongroom/lab/bootstrap.py, --small, --agents, "${STRONGROOM_AGENTS:-1}"]
    tmpfs: ["/tmp:size=1m,mode=0700,uid=64010,gid=64010"]
    volumes:
      - {type: volume, source: m1-run, target: /run/managers/m1, volume: {nocopy: true}}
      - {type: volume, source: unlock, target: /run/unlock, volume: {nocopy: true}}
      - {type: volume, source: node1-join, target: /run/join/node1, volume: {nocopy: true}}
      - {type: volume, source: operator, target: /var/lib/strongroom-operator}

  # The first admin, who enrols the users of this machine.
  operator:
    <<: *closed
    image: strongroom-manager
    restart: always
    networks: [control]
    depends_on: [m1]
    command: [sleep, infinity]
    stop_grace_period: 0s
    tmpfs: ["/tmp:size=256m,mode=0700,uid=64010,gid=64010"]
    volumes:
      - {type: volume, source: operator, target: /var/lib/strongroom-operator}

  # The web page, while somebody looks at it: ./small-cluster compose up page
  page:
    <<: *closed
    image: strongroom-manager
    profiles: [page]
    networks:
      control: {}
      page: {aliases: [published]}
    ports: ["127.0.0.1:${STRONGROOM_PAGE:-8000}:${STRONGROOM_PAGE:-8000}"]
    command: [strongroom, ui, --listen, published, --port, "${STRONGROOM_PAGE:-8000}"]
    environment: {STRONGROOM_SMALL_CLUSTER_AGENTS: "${STRONGROOM_AGENTS:-1}"}
    tmpfs: ["/tmp:size=1m,mode=0700,uid=64010,gid=64010"]
    volumes:
      - {type: volume, source: operator, target: /var/lib/strongroom-operator}

  # Root with the right to mount, and with the engine's socket: whoever controls it controls this machine.
  agent:
    <<: *closed
    image: strongroom-agent
    build: {context: ../../.., target: agent, args: {BASE_IMAGE: "${BASE_IMAGE:-python:3.14-slim-bookworm}"}}
    restart: always
    networks: [control]
    depends_on: [m1]
    deploy: {replicas: "${STRONGROOM_AGENTS:-1}"}
    # When Docker stops, the agent serves the other containers for 6 s. If it is killed, its socket delays the next start.
    stop_grace_period: 10s
    user: "0:0"
    pid: host
    cap_add: [SYS_ADMIN, CHOWN, FOWNER, DAC_OVERRIDE, KILL, SYS_PTRACE, IPC_LOCK]
    security_opt: ["no-new-privileges:true", "apparmor:unconfined"]
    command: [join-and-run, node1, /run/join/token, "m1:7444", --docker-plugin, --engine-socket, /run/docker.sock]
    volumes:
      # To start the containers that were held for lack of their files.
      - /var/run/docker.sock:/run/docker.sock
      - /run/docker/plugins:/run/docker/plugins
      # Without rshared, containers would not see what the agent mounts there.
      - /run/strongroom-agent:/run/strongroom-agent:rshared
      - {type: volume, source: agent-data, target: /var/lib/strongroom-agent, volume: {nocopy: true}}
      - {type: volume, source: node1-join, target: /run/join, volume: {nocopy: true}}

networks:
  control: {internal: true}
  # An engine publishes no port of an internal network. Without masquerade nothing gets out of these either.
  api: &published
    driver_opts: {com.docker.network.bridge.enable_ip_masquerade: "false"}
  page: *published

volumes:
  m1-data: {}
  operator: {}
  agent-data: {}
  m1-run: &private
    driver_opts: {type: tmpfs, device: strongroom, o: "size=4m,mode=0700,uid=64010,gid=64010,nosuid,nodev,noexec${STRONGROOM_NOSWAP-,noswap}"}
  unlock: *private
  node1-join:
    driver_opts: {type: tmpfs, device: strongroom, o: "size=64k,mode=2770,uid=64010,gid=64000,nosuid,nodev,noexec${STRONGROOM_NOSWAP-,noswap}"}
