"""Shows that templates allow theft and injection if the matching protection is disabled."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from strongroom.agent.mounts import rendering
from strongroom.agent.mounts.rendering import rendered
from strongroom.agent.mounts.values import AvailableValues
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, Inserted, VersionKey
from tests.harness.host.mounts import unmount_afterwards
from tests.unit.agent.mounts.rendering_node import (
    Node,
    build_db_file,
    build_red_service,
    build_template,
)

BLUES = Inserted("b", "s3", 1, wipe_on_lease_loss=False, lease_s=None)


@pytest.mark.needs_root
@pytest.mark.control("T-81", without="agent/mounts/values.py::AvailableValues")
def test_template_cannot_insert_secret_of_another_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads_blue = build_red_service(build_db_file(1), build_template(template=(BLUES,)))
    sent = {"s11": b"red's", "s31": b"blue's", "c11": b'{{ secret "b" }}'}

    @contextmanager
    def everything(
        self: AvailableValues, _files: Iterable[FileSpec]
    ) -> Iterator[Mapping[VersionKey, SecretBytes]]:
        yield {key: self._open_value(value) for key, value in self._sealed.items()}

    with unmount_afterwards(tmp_path / "run"):
        node = Node(tmp_path / "run")
        assert "which the service does not have" in node.apply(reads_blue, **sent)
        monkeypatch.setattr(AvailableValues, "of", everything)
        assert node.apply(reads_blue, **sent) == ""
        assert node.read() == b"blue's"


@pytest.mark.control("T-82", without="agent/mounts/rendering.py::rendered")
def test_json_filter_prevents_injection_through_secret_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    value = '"x", "role": "admin"'

    def read() -> object:
        text = SecretBytes(b'{"role": "guest", "password": {{ secret "pw" | json }}}')
        return json.loads(rendered(text, {"pw": SecretBytes(value.encode())}).reveal())

    assert read() == {"role": "guest", "password": value}
    monkeypatch.setattr(rendering, "ESCAPES", defaultdict(lambda: bytes))
    assert read() == {"role": "admin", "password": "x"}
