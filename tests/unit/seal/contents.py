"""Sample contents of a seal file, the encrypted file in which a manager keeps its keys."""

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import SealFileContents

CONTENTS = SealFileContents(
    root_key=SecretBytes(b"R" * 32),
    engine_ca_certificate=b"engine ca certificate",
    engine_ca_key=SecretBytes(b"engine ca key in clear"),
    tls_certificate_chain=b"tls certificate chain",
    tls_key=SecretBytes(b"tls key in clear"),
    manager_id="manager-one",
    trust_domain="lab.test",
    cluster_id="cluster-one",
    pending=SecretBytes(b"pending join in clear"),
    next_root_key=SecretBytes(b"N" * 32),
)
