# What `small-cluster start --unlock file` adds to strongroom.yml. The script sets the variables.

services:
  # Gives the manager its unlock key after each start: lab/compose/unlocker.py.
  unlocker:
    image: strongroom-bootstrap
    restart: always
    network_mode: none
    read_only: true
    # Root only until it has taken the accounts of the manager and of the key's owner.
    user: "0:0"
    cap_drop: [ALL]
    cap_add: [SETUID, SETGID]
    security_opt: ["no-new-privileges:true", "label=disable"]
    pids_limit: 10
    ulimits: {core: 1, memlock: "${STRONGROOM_MEMLOCK:--1}"}
    stop_grace_period: 0s
    labels: {strongroom.unlock: "${STRONGROOM_UNLOCK_CHOICE}"}
    command: [python3, /opt/strongroom/lab/unlocker.py, "${STRONGROOM_UNLOCK_OWNER}", "/host${STRONGROOM_UNLOCK_FILE}"]
    volumes:
      # With rslave, it sees a stick or a share that is mounted later.
      - type: bind
        source: "${STRONGROOM_UNLOCK_DIRECTORY}"
        target: "/host${STRONGROOM_UNLOCK_DIRECTORY}"
        read_only: true
        bind: {propagation: rslave}
      - {type: volume, source: m1-run, target: /run/strongroom, volume: {nocopy: true}}
      - {type: volume, source: unlock, target: /run/unlock, volume: {nocopy: true}}
