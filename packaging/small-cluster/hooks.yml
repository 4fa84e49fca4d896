# What `small-cluster hook` adds to strongroom.yml. The script reads it if STRONGROOM_HOOK_CLIENTS is set.

services:
  m1:
    command: [strongroom, manager, run, --name, m1, --advertise, m1, --unlock-key-file, /run/unlock/key, --hook-directory, /hooks]
    networks: [control, api, databases]
    volumes:
      - {type: volume, source: hook-files, target: /hooks, read_only: true, volume: {nocopy: true}}

networks:
  # The script creates it: applications use it too, so it must outlive `down`.
  databases: {name: strongroom-databases, external: true}

volumes:
  hook-files: {}
