"""The certificate observer detects mismatched, expired and missing files."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.protocol.identity import Kind
from tests.harness.clusters.running import TRUST_DOMAIN
from tests.harness.components.authority import ClusterAuthority, Credential
from tests.harness.fakes.clock import ManualClock
from tests.search.faults.certificates import CertificateObserver, CertificateSet

AUTHORITY = ClusterAuthority(TRUST_DOMAIN)
ANCHOR = AUTHORITY.workload.certificate.public_bytes(Encoding.PEM)


def build_set(credential: Credential, key_of: Credential | None = None) -> CertificateSet:
    return CertificateSet(credential.chain_pem, (key_of or credential).key_pem, ANCHOR)


def test_certificate_check_reports_wrong_key_wrong_name_wrong_ca_and_empty_file() -> None:
    mine, renewed = (AUTHORITY.issue(Kind.SERVICE, "y0") for _ in range(2))
    assert build_set(mine).describe_problem("y0") == ""
    assert "another certificate's" in build_set(mine, renewed).describe_problem("y0")
    assert "names" in build_set(mine).describe_problem("v0")
    from_other_ca = ClusterAuthority(TRUST_DOMAIN).issue(Kind.SERVICE, "y0")
    assert "from nobody" in build_set(from_other_ca).describe_problem("y0")
    assert "not whole" in CertificateSet(b"", mine.key_pem, ANCHOR).describe_problem("y0")


def test_expired_certificate_is_not_considered_current() -> None:
    assert build_set(AUTHORITY.issue(Kind.SERVICE, "y0")).is_current()
    expired = ClusterAuthority(TRUST_DOMAIN, ManualClock()).issue(Kind.SERVICE, "y0")
    assert not build_set(expired).is_current()


def publish_set(mount: Path, name: str, files: CertificateSet) -> None:
    """Write a certificate, its key and the CA file into `mount`, as an agent would."""
    (mount / name).mkdir(parents=True)
    (mount / name / "tls.crt").write_bytes(files.chain)
    (mount / name / "tls.key").write_bytes(files.key)
    (mount / name / "ca.crt").write_bytes(files.authority)
    (mount / "..data").unlink(missing_ok=True)
    (mount / "..data").symlink_to(name)


def test_observer_reports_valid_certificate_replaced_by_expired_certificate(tmp_path: Path) -> None:
    agent = cast("Any", SimpleNamespace(name="n1", mount=lambda _service: tmp_path))
    observer, last = CertificateObserver([agent], "y0", "n1"), {}
    late = ClusterAuthority(TRUST_DOMAIN, ManualClock())
    for name, authority, faults in (("..1", AUTHORITY, 0), ("..2", late, 2)):
        issued = authority.issue(Kind.SERVICE, "y0")
        anchor = authority.workload.certificate.public_bytes(Encoding.PEM)
        publish_set(tmp_path, name, CertificateSet(issued.chain_pem, issued.key_pem, anchor))
        observer.poll_agent(agent, last)
        observer.require_valid(lambda: None, timeout_s=0)
        assert len(observer.faults) == faults


def test_observer_reports_a_certificate_that_disappears_from_a_node_running_the_service(
    tmp_path: Path,
):
    """A certificate does not count as missing before its first delivery."""
    agents = [
        cast("Any", SimpleNamespace(name=name, mount=lambda _service, name=name: tmp_path / name))
        for name in ("n1", "n2")
    ]
    observer = CertificateObserver(agents, "y0", "n1")
    last: dict[str, CertificateSet] = {}

    def look() -> list[str]:
        for agent in agents:
            observer.poll_agent(agent, last)
        return observer.faults

    assert look() == []
    credentials = [AUTHORITY.issue(Kind.SERVICE, "y0") for _ in range(2)]
    for name in ("n1", "n2"):
        publish_set(tmp_path / name, "..1", build_set(credentials[0]))
    assert look() == []
    publish_set(tmp_path / "n1", "..2", build_set(credentials[0], credentials[1]))
    (tmp_path / "n2" / "..data").unlink()
    assert len(look()) == 1
    (tmp_path / "n1" / "..data").unlink()
    assert "is gone" in look()[1]
