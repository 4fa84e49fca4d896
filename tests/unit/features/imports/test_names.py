"""Tests the names of the secrets and files that an import derives from its entries."""

import pytest

from strongroom.cluster.features.imports.entries import Entry
from strongroom.cluster.features.imports.names import secret_name
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def test_key_with_a_section_gets_a_valid_name_and_file():
    assert secret_name("Db:Main:Password", "shop-") == "shop-db-main-password"
    assert secret_name("Db:Password", keep=True) == "Db-Password"
    assert Entry("line 1", "Db:Password", SecretBytes(b"x")).target == "Db__Password"


def test_error_says_whether_a_name_is_too_long_and_does_not_quote_it():
    assert len(secret_name("c4n4ry" * 10, "app-")) == 64
    with pytest.raises(InvalidName, match=r"too long.* 65, including the --prefix") as long:
        secret_name("c4n4ry" * 10, "shop-")
    with pytest.raises(InvalidName, match="use ASCII letters") as wrong:
        secret_name("c4n4ry/x")
    assert "c4n4ry" not in long.value.message + wrong.value.message
