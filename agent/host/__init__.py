"""What the agent uses of its machine: system calls, processes, accounts, state files, sockets."""
