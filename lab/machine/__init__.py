"""Manages the local resources that the lab uses: privileges, directories, ports and processes."""
