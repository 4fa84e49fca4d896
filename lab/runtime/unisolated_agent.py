"""Runs an agent for a lab that has no permission to mount file systems.

It takes the same flags as `strongroom-agent run`. Unlike that command, it does not isolate the
services. Each service gets a directory on an existing tmpfs, as in `strongroom dev`. The current
user owns all these directories, so the services can read each other's secrets.
"""

import argparse
import sys

from strongroom.agent.cli.run import add_arguments, run

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="unisolated_agent", description=__doc__)
    add_arguments(parser)
    sys.exit(run(parser.parse_args(), unisolated=True))
