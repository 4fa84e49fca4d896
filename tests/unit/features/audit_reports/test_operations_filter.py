"""A search finds an entry by the words that people see or know, and finds no other entry."""

import pytest

from strongroom.cluster.features.audit_reports.operations import AuditFilter
from strongroom.cluster.store.records.audit import AuditEntry

REQUEST = "abcdefgh" + "i" * 18


def build_entry(action: str, resource: str, **fields: object) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="bob", action=action, resource=resource, allowed=True, **fields
    )


ENTRIES = {
    "rotated": build_entry("secret.rotate", "secret/db", request_id=REQUEST),
    "scheduled": build_entry("rotation.step", "secret/db2"),
    "hooked": build_entry("hook.use", "secret/db"),
    "service": build_entry("service.create", "service/db"),
    "merged": build_entry("secret.remove", "secret/a").with_subjects(
        existing=("secret/a", "secret/b")
    ),
    "cut": build_entry("config.remove", "config/c").with_subjects(
        existing=("config/c", "config/*")
    ),
}


@pytest.mark.parametrize(
    ("terms", "found"),
    [
        ({"resource": "secret/db"}, "rotated hooked"),
        ({"resource": "db"}, "rotated hooked service cut"),
        ({"resource": "db", "action": "secret"}, "rotated hooked"),
        ({"resource": "service"}, "service"),
        ({"resource": "secret/b"}, "merged"),
        ({"resource": "config/any"}, "cut"),
        ({"action": "rotate"}, "rotated scheduled"),
        ({"action": "secret.rotate"}, "rotated"),
        ({"action": "rot"}, ""),
        ({"request_id": REQUEST[:8]}, "rotated"),
        ({"request_id": REQUEST[1:9]}, ""),
    ],
)
def test_filter_matches_exactly_the_expected_entries(terms: dict[str, str], found: str) -> None:
    wanted = AuditFilter(**terms)
    assert [name for name, entry in ENTRIES.items() if wanted.matches(entry)] == found.split()
