# Adds a service of your own, `web`, to the lab in containers: docs/tutorial/compose.md#add-a-service.
# Copy this file to docker-compose.override.yml in the checkout, where every compose command reads it.

services:
  # The agent writes into /run/volumes/SERVICE. Without `nocopy`, Docker would fill the volume from an image.
  node1:
    volumes: ["lab-web-secrets:/run/volumes/web:nocopy"]

  web:
    image: strongroom-app
    pull_policy: never
    # A uid and gid that no other container has.
    user: "64105:64105"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    network_mode: none
    stop_grace_period: 0s
    depends_on: [node1]
    # when_ready.sh waits for the file, which a reboot removes. For another image, mount lab/compose/when_ready.sh.
    command: [when_ready.sh, /run/secrets/web-key, sh, -c, "wc -c /run/secrets/web-key; exec sleep infinity"]
    volumes: ["lab-web-secrets:/run/secrets:ro,nocopy"]

volumes:
  # The agent's user owns it, and the service's group can read it.
  lab-web-secrets:
    driver_opts: {type: tmpfs, device: strongroom, o: "size=4m,nr_inodes=1024,mode=2750,uid=64000,gid=64105,nosuid,nodev,noexec${STRONGROOM_NOSWAP-,noswap}"}
