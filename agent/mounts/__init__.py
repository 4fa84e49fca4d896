"""Files in memory: each service's tmpfs on this node, and the files in it.

Programs read their secrets from files, but a file on a disk outlives its use: in backups, in
snapshots, and on a machine that is stolen or thrown away. So each service gets a *tmpfs* of its
own, a file system in memory. The main modules, from the highest layer to the lowest:

    table        all mounts of the node; applies a manager's assignments, and decrypts the secrets
    file_sets    all files of one service: secrets, rendered templates and its certificate
    mounts       one service's tmpfs, and who may enter it; begin here
    proof        asks the kernel whether a mount is safe for secrets
    generations  writes the files, so that no reader sees half a change
    removal      erases a file when its secret is removed from the service, or its lease expires

`generations` uses `access` for ACLs, `watchers` for inotify events, and `erasing` for old files.
`rendering`, `filters` and `escapes` fill in templates. `budget` and `shortages` deal with a lack of
memory, and `certificate_installer` with services' certificates. Source: docs/design/mounts.md.
"""
