"""The warnings that an operator gets when their key is replaced or might be deleted."""

import pytest

from strongroom.cluster.client.enrolment import new_name
from strongroom.cluster.protocol.errors import AlreadyExists
from tests.unit.cli.fixtures import build_client_context, build_enrolment_reply


@pytest.fixture
def expiry(run, files, authority, manager):
    """Save client credentials whose certificate is due for renewal, and return the certificate's
    expiry time as `strongroom context ls` prints it.
    """
    files.save(build_client_context(authority, (manager.endpoint,), renew_in_s=-1))
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    return run("context", "ls").out.split()[-1]


def build_renewal_handler(authority, manager, role="admin"):
    """Return a fake manager's handler for certificate renewal requests."""
    return lambda request: (
        200,
        {**build_enrolment_reply(authority, request.json["csr"], manager.endpoint), "role": role},
    )


def test_certificate_renewal_warns_once_that_copies_of_the_old_certificate_will_expire(
    run, authority, manager, expiry
):
    manager.on("POST /v1/renew", build_renewal_handler(authority, manager))
    first, second = (run("secret", "ls", "--format", "json") for _ in range(2))
    assert expiry in first.err
    assert first.code == 0
    assert first.out == second.out
    assert second.err == ""


def test_renewal_on_admin_socket_prints_the_expiry_date_of_the_old_certificate(
    run, admin, authority, manager, expiry
):
    admin.on("POST /admin/operator-renew", build_renewal_handler(authority, manager))
    errors = run("operator", "renew", "alice", "--admin-socket", admin.endpoint).err
    assert expiry in errors


def test_a_failed_renewal_says_when_the_certificate_expires(run, manager, expiry):
    manager.on("POST /v1/renew", (503, {"code": "no_quorum", "message": "no majority"}))
    errors = run("secret", "ls").err
    assert expiry in errors


def test_error_for_a_duplicate_context_name_first_suggests_choosing_a_different_name(
    files, context
):
    with pytest.raises(AlreadyExists, match="exists already; give a new name with --context NAME"):
        new_name(files, context.name)
