"""Polls a service's TLS files, and checks that they match each other and do not disappear.

An agent must never replace a valid certificate with an invalid one.

A certificate is allowed to expire during a fault, because its node might not reach a manager.
Between faults, every certificate must be valid, even if a manager's clock is still wrong.
"""

import itertools
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.harness.clusters.running import TRUST_DOMAIN, AgentProcess, Credential
from tests.search.faults.observer import read_in_place

POLL_S: Final = 0.2
RENEWAL_S: Final = 60.0
"""How long a node may take to reconnect after a fault, and to replace an expired certificate."""
FILES: Final = ("tls.crt", "tls.key", "ca.crt")


@dataclass(frozen=True, slots=True)
class CertificateSet:
    """The contents of a service's `tls.crt`, `tls.key` and `ca.crt`."""

    chain: bytes
    key: bytes
    authority: bytes

    def describe_problem(self, service: str) -> str:
        """Describe what is wrong with these TLS files; return an empty string if nothing is.

        The certificate must match the key, be signed by a CA in `ca.crt`, and name `service`.
        Expiry is not checked.
        """
        try:
            leaf = x509.load_pem_x509_certificates(self.chain)[0]
            key = load_pem_private_key(self.key, None)
            authorities = x509.load_pem_x509_certificates(self.authority)
        except ValueError, TypeError, IndexError:
            return "a file of it is not whole"
        if key.public_key() != leaf.public_key():
            return "its key is another certificate's"
        if not any(_is_signed_by(leaf, authority) for authority in authorities):
            return "its certificate is from nobody in ca.crt"
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
        wanted = [f"spiffe://{TRUST_DOMAIN}/service/{service}"]
        return "" if uris == wanted else f"it names {uris}"

    def is_current(self) -> bool:
        """Return whether the current time is within the certificate's validity period."""
        leaf = x509.load_pem_x509_certificates(self.chain)[0]
        return leaf.not_valid_before_utc <= datetime.now(UTC) <= leaf.not_valid_after_utc


def find_distrust(sets: Mapping[str, CertificateSet]) -> Iterator[str]:
    """Yield a message for each instance of a service that would reject another instance.

    `sets` has each instance's TLS files, by agent name. An instance accepts only certificates
    signed by a CA in its own `ca.crt`.
    """
    for (name, own), (peer, other) in itertools.permutations(sets.items(), 2):
        leaf = x509.load_pem_x509_certificates(own.chain)[0]
        if not any(
            _is_signed_by(leaf, authority)
            for authority in x509.load_pem_x509_certificates(other.authority)
        ):
            yield f"the service on {peer} rejects the certificate on {name}"


def trust_each_other(first: Credential, other: Credential) -> bool:
    """Return whether `first` trusts the CA that signed `other`'s certificate, and vice versa."""
    return all(
        any(
            _is_signed_by(x509.load_pem_x509_certificate(shown.chain_pem), authority)
            for authority in map(x509.load_der_x509_certificate, holder.control)
        )
        for holder, shown in ((first, other), (other, first))
    )


def _is_signed_by(leaf: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        leaf.verify_directly_issued_by(authority)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def read_certificate_set(mount: Path) -> CertificateSet | None:
    """Read `tls.crt`, `tls.key` and `ca.crt` from `mount`; return None if they are missing.

    The agent can replace the files at any time. To get a matching set, all three are read from one
    target of the symbolic link `..data`. The manual tells applications to do the same.
    """

    def read() -> CertificateSet:
        current = mount / (mount / "..data").readlink()
        chain, key, authority = ((current / name).read_bytes() for name in FILES)
        return CertificateSet(chain, key, authority)

    return read_in_place(mount / "..data", read)


@dataclass(slots=True)
class CertificateObserver:
    """A thread that polls one service's certificate files on every agent."""

    agents: Sequence[AgentProcess]
    service: str
    lasting: str
    """The name of the agent that must keep the service's certificate for the whole test.

    On other agents, a certificate that disappears is not an error.
    """
    faults: list[str] = field(default_factory=list)
    seen: dict[str, set[bytes]] = field(default_factory=dict)
    """All certificate chains that were observed on each agent, by the agent's name."""
    judged_under_skew: int = 0
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the polling thread."""
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the polling thread."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(10)

    def _run(self) -> None:
        last: dict[str, CertificateSet] = {}
        try:
            while not self._stop.wait(POLL_S):
                for agent in list(self.agents):
                    self.poll_agent(agent, last)
        except Exception as error:  # an observer that broke would see nothing wrong
            self.faults.append(f"the observer broke: {type(error).__name__}: {error}")
            raise

    def poll_agent(self, agent: AgentProcess, last: dict[str, CertificateSet]) -> None:
        """Read the service's TLS files on `agent`, and add any problem to `self.faults`.

        `last` maps each agent's name to the files seen in the previous poll, and is updated. It is
        used to notice that a valid certificate was replaced by an invalid one.
        """
        found = read_certificate_set(agent.mount(self.service))
        if found is None:
            if agent.name == self.lasting and self.seen.get(agent.name):
                self.faults.append(f"{agent.name} {self.service}: its certificate is gone")
            return
        before = last.get(agent.name)
        if before == found:
            return
        last[agent.name] = found
        self.seen.setdefault(agent.name, set()).add(found.chain)
        if fault := found.describe_problem(self.service):
            self.faults.append(f"{agent.name} {self.service}: {fault}")
        elif (
            before
            and not before.describe_problem(self.service)
            and not found.is_current()
            and before.is_current()
        ):
            self.faults.append(f"{agent.name} {self.service}: gave up a valid certificate")

    def require_valid(
        self, wait_until_serving: Callable[[], None], timeout_s: float = RENEWAL_S
    ) -> None:
        """Wait until all of the service's delivered certificates are valid.

        A certificate that is still invalid after `timeout_s` seconds is recorded as a failure.
        Renewal needs the managers, which may be restarting. So the timeout starts only after the
        function `wait_until_serving` has waited for them.
        """
        self.judged_under_skew += 1
        if not self._list_invalid():
            return
        wait_until_serving()
        until = time.monotonic() + timeout_s
        while (invalid := self._list_invalid()) and time.monotonic() < until:
            time.sleep(POLL_S)
        self.faults += [f"{name} {self.service}: not valid under a wrong clock" for name in invalid]

    def _list_invalid(self) -> list[str]:
        sets = {
            agent.name: read_certificate_set(agent.mount(self.service))
            for agent in list(self.agents)
        }
        return [name for name, found in sets.items() if found and not found.is_current()]
