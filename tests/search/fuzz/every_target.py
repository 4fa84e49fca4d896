"""Collects all fuzz targets, for use by the tests, `bombs.py` and `make fuzz`."""

from typing import Final

from tests.search.fuzz import (
    adopted,
    ca_files,
    directory,
    etcd_database,
    exchanges,
    imported,
    networked,
    signed,
    stored,
    web_form,
)

_MODULES: Final = (
    networked,
    stored,
    exchanges,
    imported,
    adopted,
    signed,
    etcd_database,
    directory,
    ca_files,
    web_form,
)
TARGETS: Final = {target.name: target for module in _MODULES for target in module.TARGETS}
