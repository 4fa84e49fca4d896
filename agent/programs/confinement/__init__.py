"""Confines a program: its account, the mounts that it sees, its privileges and system calls."""
