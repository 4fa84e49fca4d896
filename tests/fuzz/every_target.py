"""The one list of fuzz targets, for the tests, the memory limit and `make fuzz`."""

from typing import Final

from tests.fuzz import adopted, asked, directory, etcd_database, imported, networked, signed, stored

TARGETS: Final = {
    target.name: target
    for module in (networked, stored, asked, imported, adopted, signed, etcd_database, directory)
    for target in module.TARGETS
}
