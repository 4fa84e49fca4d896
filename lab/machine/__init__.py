"""What the lab uses of this machine: privileges, directories, ports and processes."""
