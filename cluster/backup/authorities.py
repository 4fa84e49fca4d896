"""Loads the control CA from a backup, to sign a restored manager's first certificate.

The certificate is needed before the restored store can be opened.
"""

from contextlib import closing

from cryptography import x509

from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.control.operations.authority_renewal import renew_if_due
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.ca import Authority
from strongroom.cluster.protocol.errors import Conflict, IntegrityError
from strongroom.cluster.store.records.cluster import AuthorityRecord
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind


def load_signing_authority(
    backup: OpenBackup, control: AuthorityRecord, clock: Clock, entropy: Entropy
) -> Authority:
    """Return the CA that will sign the first certificate of a restored manager.

    `control` is the backup's record of the control CA. If that CA's certificate has expired, it is
    renewed with the backup's root CA.

    Does blocking I/O. Raises Conflict if the root CA has expired too, and IntegrityError if the
    backup is damaged.
    """
    if _has_expired(control, clock):
        control = renew_if_due(control, _load_root(backup), clock, entropy)
    if _has_expired(control, clock):
        raise Conflict(
            "the root CA in the backup has expired; check this machine's clock, or restore with "
            "--new-authorities"
        )
    return Authority.from_der(control.certificate, control.private_key)


def _has_expired(record: AuthorityRecord, clock: Clock) -> bool:
    return x509.load_der_x509_certificate(record.certificate).not_valid_after_utc <= clock.now()


def _load_root(backup: OpenBackup) -> AuthorityRecord:
    with closing(backup.entries()) as entries:
        for sealed in entries:
            if sealed.kind == Kind.AUTHORITY:
                record = decode(Kind.AUTHORITY, backup.open_entry(sealed).plaintext)
                if isinstance(record, AuthorityRecord) and record.role == "root":
                    return record
    raise IntegrityError("the backup has no root CA in it; use an earlier one")
