"""Prints one record as the storage engine holds it: the start of its key, the end of its value.

    store_record ETCD_SOCKET|SQLITE_FILE

Bypasses the manager, as `engine_keys` does. A value starts with a header, which is left out.
"""

import sys
from pathlib import Path

from strongroom.lab.probes.engine_keys import list_records, read_engine

_SHOWN_BYTES = 30


def main(engine: str) -> None:
    """Print the largest record: the smallest are markers without content."""
    records = list_records(read_engine(Path(engine)))
    key, value = max(records, key=lambda record: len(record[1]))
    sys.stdout.write(f"the largest of the store's {len(records)} records, in hex:\n")
    sys.stdout.write(f"name   {key[:_SHOWN_BYTES].hex()}...\n")
    sys.stdout.write(f"value  ...{value[-_SHOWN_BYTES:].hex()}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
