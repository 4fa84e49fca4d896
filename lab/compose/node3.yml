# A third node for the lab in containers, which checks images: docs/how-to/signed-images.md#try-a-moved-tag-in-the-lab.
#
#   docker compose -f docker-compose.yml -f lab/compose/node3.yml up -d --no-deps node3
#
# Unlike the lab's other containers it is root, may mount, and has the engine's socket: it controls this machine.
# Its driver is `strongroom-lab`, so that it does not replace the plugin of a real agent.

services:
  node3:
    image: strongroom-agent
    container_name: strongroom-node3
    networks: [control]
    user: "0:0"
    pid: host
    read_only: true
    cap_drop: [ALL]
    cap_add: [SYS_ADMIN, CHOWN, FOWNER, DAC_OVERRIDE, KILL, SYS_PTRACE, IPC_LOCK]
    security_opt: ["no-new-privileges:true", "apparmor:unconfined"]
    ulimits: {core: 1, memlock: "${STRONGROOM_MEMLOCK:--1}"}
    command:
      - join-and-run
      - node3
      - /run/join/token
      - m1:7444,m2:7444,m3:7444
      - --run-dir=/run/strongroom-lab-node3
      - --docker-plugin=/run/docker/plugins/strongroom-lab.sock
      - --engine-socket=/run/docker.sock
    tmpfs: ["/run/join:size=64k,mode=0700", "/var/lib/strongroom-agent:size=1m,mode=0700"]
    volumes:
      - /var/run/docker.sock:/run/docker.sock
      - /run/docker/plugins:/run/docker/plugins
      - /run/strongroom-lab-node3:/run/strongroom-lab-node3:rshared
