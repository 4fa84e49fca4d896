# What the script adds to unlock.yml for a key under /run/media.

services:
  unlocker:
    # After a boot, the directory is missing until a stick is mounted. With this syntax, Docker creates it.
    volumes: ["/run/media:/host/run/media:ro,rslave"]
