"""Regression tests: the sequences of steps with which `make node-model` has found bugs.

They are recorded here because a short random search might not generate them again.
"""

_LEASED = "create web + attach web y b 30s"
_RENDERED = "create web + attach web y b none + attach web x a none + template web env x"
_LATE_VOLUME = f"{_LEASED}; fill web-volume pages 0; swap web y c; wait 55"

STORIES = (
    # A named owner opened the directory to every account.
    "create web + attach web x a + chown web x owner - + chmod web x 0444",
    # An account that became a file's group instead of its owner was shut out during the switch.
    (
        "create web + attach web x a 30s + chown web x owner other + attach web y e 30s"
        " + attach web z b none; chmod web z 0440 + chown web x owner -;"
        " die 22 + detach web z + chown web x - owner"
    ),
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
        " remove web + create web + attach web x a + rotate a"
    ),
    # An earlier lease ended the minute of a swapped secret.
    "create web + attach web x b 30s; lease web x 90s; swap web x c 90s; disconnect; wait 31",
    (
        f"{_LEASED} + template web env y; detach web env; rotate b + lease web y 90s;"
        " disconnect; wait 31"
    ),
    # So did the lease of a file that was erased already.
    f"{_LEASED}; swap web y c; wait 55; rotate c; wait 10; disconnect; wait 31",
    # A volume held a swapped secret for longer than the mount, where its lease was known.
    f"{_LATE_VOLUME}; rotate c; wait 10; disconnect; kill + start; wait 31",
    f"{_LATE_VOLUME}; rotate c + free; wait 10; swap web y d; disconnect; wait 31",
    (
        f"{_LEASED}; disconnect; wait 59; connect; fill web inodes 2; swap web y c 30s;"
        " lease web y none; suspend 31"
    ),
    # A volume lost unrelated old files together with a swapped secret.
    (
        "create web certificate + attach web x a + attach web y b 30s; rotate a;"
        " hold web tls.key write-lease; swap web y c"
    ),
    # A swapped secret was assigned again, with a lease that did not reach its old file.
    f"{_RENDERED}; disconnect; swap web y e none; attach web z b 30s; wait 61; connect",
    f"{_RENDERED}; disconnect; swap web y e none; spoil a + attach web z b 30s; wait 61; connect",
    f"{_RENDERED}; swap web y e none; spoil a + attach web z b 30s; disconnect; wait 31",
    (
        "create web + attach web y b default; swap web y d none; swap web y b none;"
        " attach web x d 30s; die 27 + suspend 61; start"
    ),
    # After an update that had waited for space, the minute began only with the next tick.
    (
        f"{_LEASED} + attach web z d 90s; fill web pages 0; chown web z owner - + chmod web z 0400;"
        " wait 31; free; wait 20; wait 20; disconnect; wait 31"
    ),
    # A service waited for a value that was dropped when another service failed.
    (
        "create web + attach web x b none; create other;"
        " attach other y d 90s + attach other z b default; fill other inodes 0; spoil b;"
        " swap web x c 90s; rotate a c d; detach web x; attach web x d default"
    ),
    # A repaired template waited for the next retry, because its text was not sent again.
    (
        f"{_LEASED}; spoil b;"
        " remove web + create web certificate + attach web y b 30s + template web env y; rotate b"
    ),
    # The agent died while it overwrote an old manifest, and its successor did not see the lease.
    (
        "create web certificate + attach web x b none + attach web y a 30s;"
        " swap web y c default + rotate b c; swap web y e none; die 32 + suspend 61; start"
    ),
    # The model took a swapped secret in a full volume for a detached one. It has its minute.
    (
        "create web + attach web x d + attach web y e; fill web-volume pages 1; swap web x b;"
        " template web ini y + spoil e; detach web x + attach web z b; suspend 61"
    ),
    # The model expected a retry from a suspended agent.
    (
        "create other certificate + attach other x c default + attach other y d;"
        " hold other ca.crt write-lease; suspend 91; release; suspend 61"
    ),
    # The model missed a planted bug: a renewal removed the marker of an incomplete set.
    (
        f"{_RENDERED} + template web env x y + certificate web on; spoil a; detach web y;"
        " renew web; rotate a"
    ),
    # It never turned a certificate off.
    f"{_RENDERED} + certificate web on; spoil a; certificate web off; certificate web on; rotate a",
)
