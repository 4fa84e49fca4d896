"""The operating system: machines, systemd, mounts, processes and system calls."""
