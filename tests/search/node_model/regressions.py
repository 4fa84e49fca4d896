"""The steps with which `make node-model` has shown a fault. A short search could miss them."""

STORIES = (
    # A named owner opened the directory to every account.
    "create web + attach web x a + chown web x owner - + chmod web x 0444",
    # A detached secret stayed in an old generation.
    "create web + attach web x a + attach web y b + template web env x y; detach web x",
    # After a failed update, a secret that was no longer assigned outlived its lease.
    (
        "create web + attach web x a + attach web y b 30s + attach web z c 30s;"
        " template web env x; spoil a; detach web y + swap web z d; disconnect; suspend 31"
    ),
    # The agent waited for a program's file lease.
    "create web + attach web x a; hold web x write-lease; hold web-volume x write-lease; rotate a",
    # A program could not release the file lease of an erased file.
    "create web + attach web x a + attach web y b; hold web x read-lease; detach web x; release",
    # A volume that could not be updated held a swapped secret beyond its lease.
    (
        "create web + attach web y b 30s; fill web-volume pages 0; swap web y c; disconnect;"
        " suspend 31"
    ),
    (
        "create web certificate + attach web y b 30s; hold web tls.key write-lease; swap web y c;"
        " disconnect; suspend 31"
    ),
    # It also held the file of a removed service, if a new one had the same name.
    (
        "create web + attach web x a; fill web-volume pages 0;"
        " remove web + create web + attach web x b"
    ),
    # An earlier lease ended the minute of a swapped secret.
    "create web + attach web x b 30s; lease web x 90s; swap web x c 90s; disconnect; wait 31",
)
