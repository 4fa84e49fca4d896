# Ask the manager itself what is wrong. After a restart it is locked, and
# responds only on its admin socket.
strongroom status --admin-socket $LAB/m1/admin.sock
#> Manager m1 is locked.

# The manager cannot decrypt its store without the unlock key. The safe has two
# envelopes, and a wrong key does no harm, so try the first. (`|| true` only
# lets a script continue after the error.)
strongroom unlock --admin-socket $LAB/m1/admin.sock \
    --unlock-key-file safe/envelope-1 || true
#> strongroom: error: the unlock key does not open this manager's seal file...

# The second envelope has the right key. The nodes then reconnect by
# themselves.
strongroom unlock --admin-socket $LAB/m1/admin.sock \
    --unlock-key-file safe/envelope-2
#> unlocked
