# The newest backup would lose the least, so verify it first. It is damaged.
# (`|| true` only lets a script continue after the error.)
strongroom backup verify tuesday.backup --unlock-key-file unlock.key || true
#> strongroom: error: the backup was changed...

# Monday's backup is intact. Whatever changed after the time that it shows is
# lost.
strongroom backup verify monday.backup --unlock-key-file unlock.key
#> as of:       ...
#> verified:    yes

# The empty manager knows no operator, so restore through its admin socket.
# `--context` saves a new login for you, in place of the one on the lost
# laptop.
strongroom backup restore monday.backup --unlock-key-file unlock.key \
    --engine $LAB_ENGINE --context lab --admin-socket $LAB/m1/admin.sock
#> the cluster of ... is restored

# A node might have been evicted after the backup, so no node receives secrets
# until you admit it. First check that no node has a value that is newer than
# the backup.
strongroom backup lost
strongroom node admit node1 node2
#> node node1 admitted, at 127.0.0.1
#> node node2 admitted, at 127.0.0.1
