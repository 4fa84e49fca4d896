"""A sample request to a rotation hook, with the action `prepare`, for use in several tests."""

from strongroom.cluster.hook.contract import Credential, HookAction, HookCall
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes

VALUE = b"\x00new-canary\xff"
SECOND = VersionNumber(2)
CALL = HookCall(
    operation="op1",
    action=HookAction.PREPARE,
    secret="db",
    new=Credential(SECOND, SecretBytes(VALUE)),
    previous=Credential(VersionNumber(1), None),
)
