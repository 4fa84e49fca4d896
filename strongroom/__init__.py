"""One name for both programs: `cluster` is the manager and its command line, `agent` a node."""

__version__ = "0.4.0"
