"""Gives the user who called sudo the first admin's context.

Their files are read and written with their own ids. A symbolic link in their home directory
therefore leads nowhere that they could not write themselves.
"""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain, count

from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.client.enrolment import DEFAULT_NAME, context_of
from strongroom.cluster.client.output import warn
from strongroom.cluster.features.setup.local_manager import FIRST_OPERATOR
from strongroom.cluster.features.setup.record import Record
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.protocol.api import admin
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.system import Entropy


def find_caller() -> pwd.struct_passwd:
    """Return the account that called sudo or doas; without them, root."""
    name = os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER") or "root"
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise Conflict(f"the calling user {name} has no account; unset SUDO_USER") from None


@contextmanager
def acting_as(user: pwd.struct_passwd) -> Iterator[None]:
    """Access files with a user's rights only."""
    groups, gid = os.getgroups(), os.getegid()
    os.initgroups(user.pw_name, user.pw_gid)
    os.setegid(user.pw_gid)
    os.seteuid(user.pw_uid)
    try:
        yield
    except OSError as error:
        raise Conflict(
            f"{user.pw_name} cannot write {error.filename} ({error.strerror}); correct that, then "
            "run setup again"
        ) from None
    finally:
        os.seteuid(0)
        os.setegid(gid)
        os.setgroups(groups)


def save_context(user: pwd.struct_passwd, files: ContextFiles, context: Context) -> None:
    """Write a context that belongs to the user."""
    with acting_as(user):
        files.save(context)


def give_context(user: pwd.struct_passwd, socket_path: str, record: Record) -> None:
    """Write the context under a free name. It is the default only if the user has no other."""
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
    else:
        with acting_as(user):
            files.use(record.context)
