# An application that runs whatever image has the tag `strongroom-green`: docs/how-to/signed-images.md#try-a-moved-tag-in-the-lab.
# A project of its own, because compose creates volumes before it starts the agent that serves them.

services:
  green:
    image: strongroom-green
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    stop_grace_period: 0s
    # It would run without its password too.
    command: [sh, -c, "wc -c /run/secrets/green-password; exec sleep infinity"]
    volumes: ["secrets:/run/secrets"]

volumes:
  secrets: {driver: strongroom-lab, driver_opts: {service: green}}
