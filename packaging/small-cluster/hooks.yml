# What `small-cluster hook` adds to strongroom.yml. The script reads it if STRONGROOM_HOOK_CLIENTS is set.

services:
  m1:
    networks: [control, api, databases]

networks:
  # The script creates it: applications use it too, so it must outlive `down`.
  databases: {name: strongroom-databases, external: true}
