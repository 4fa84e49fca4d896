"""`strongroom-agent run` for a lab that may not mount; it takes the same flags.

As in `strongroom dev`, each service gets a directory on a tmpfs that the user may write to, and all
of them belong to that user. The agent's own command offers no such mode.
"""

import argparse
import sys

from strongroom.agent.cli.run import add_arguments, run

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="unisolated_agent", description=__doc__)
    add_arguments(parser)
    sys.exit(run(parser.parse_args(), unisolated=True))
