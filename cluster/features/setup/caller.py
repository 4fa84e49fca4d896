"""Gives the user who ran `sudo strongroom setup` a context as the cluster's first admin.

Setup switches to the user's uid and gid to access their files. Otherwise a symbolic link in the
home directory could trick root into overwriting any file.
"""

import os
import pwd
from itertools import chain, count

from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.caller import acting_as
from strongroom.cluster.client.cluster_flag import CLUSTER_FLAG, ClusterFlag
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.enrolment import DEFAULT_NAME, context_of
from strongroom.cluster.client.output import warn
from strongroom.cluster.features.setup.local_manager import FIRST_OPERATOR
from strongroom.cluster.features.setup.record import Record
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.protocol.api import admin
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def save_context(user: pwd.struct_passwd, files: ContextFiles, context: Context) -> None:
    """Save a context in files that are owned by `user`."""
    with acting_as(user):
        files.save(context)


def give_context(user: pwd.struct_passwd, socket_path: str, record: Record) -> None:
    """Give `user` a context with which to act as the cluster's first admin.

    The certificate comes from the admin socket at `socket_path`. No existing context is
    overwritten. The new context's name is saved in `record` for later runs of setup. It becomes the
    default context only if the user has no other.
    """
    files = ContextFiles(read_settings({**os.environ, "HOME": user.pw_dir}))
    with acting_as(user):
        taken = files.names()
    names = chain([DEFAULT_NAME, "local"], (f"local-{number}" for number in count(2)))
    record.context = record.context or next(name for name in names if name not in taken)
    record.save()
    if record.context not in taken:
        key = new_key()
        body = admin.RenewRequest(name=FIRST_OPERATOR, csr=make_csr(key))
        reply = admin_socket.send(socket_path, admin.renew_operator(body=body))
        context = context_of(record.context, reply, SecretBytes(key_to_pem(key)), Entropy())
        save_context(user, files, context)
    if set(taken) - {record.context}:
        warn(f"you have other contexts; choose this one: `strongroom context use {record.context}`")
        CLUSTER_FLAG.set(ClusterFlag(record.context))
    else:
        with acting_as(user):
            files.use(record.context)
