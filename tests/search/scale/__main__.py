"""The entry point of `make scale`, which keeps changing a large cluster and then checks it."""

import sys

from tests.search.scale.options import parse

if __name__ == "__main__":
    options = parse(sys.argv[1:])
    from tests.search.scale.runner import run

    sys.exit(run(options))
