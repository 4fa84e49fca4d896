"""Prints an excerpt of one encrypted record, read directly from the storage engine.

    store_record ETCD_SOCKET|SQLITE_FILE

The excerpt shows the first bytes of the record's key and the last bytes of the record's value.
The start of the value is omitted because it is only a header.
"""

import sys
from pathlib import Path

from strongroom.lab.probes.engine_keys import list_records, read_engine

_SHOWN_BYTES = 30


def main(engine: str) -> None:
    """Print an excerpt of the store's largest encrypted record, in hexadecimal.

    The largest record is chosen because small records may be markers without any content.
    """
    records = list_records(read_engine(Path(engine)))
    key, value = max(records, key=lambda record: len(record[1]))
    sys.stdout.write(f"the largest of the store's {len(records)} records, in hex:\n")
    sys.stdout.write(f"name   {key[:_SHOWN_BYTES].hex()}...\n")
    sys.stdout.write(f"value  ...{value[-_SHOWN_BYTES:].hex()}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
