"""An application that logs in to each of its databases ten times a second.

    python3 login_client.py file|variable DRAIN_S TYPE:PORT:ACCOUNT...

The password of `web` is in the file or variable `WEB_PASSWORD`. After SIGTERM it works on for
DRAIN_S. Each login prints `login ACCOUNT DIGEST-OF-THE-PASSWORD ok|ERROR`. It calls the servers'
client libraries, since a process for each login would take all of the processor.
"""

import ctypes
import hashlib
import os
import signal
import socket
import sys
import threading
import time
from functools import cache
from pathlib import Path

PERIOD_S = 0.1


@cache
def load_libpq():
    library = ctypes.CDLL("libpq.so.5")
    library.PQconnectdb.restype, library.PQerrorMessage.restype = ctypes.c_void_p, ctypes.c_char_p
    return library


@cache
def load_libmariadb():
    library = ctypes.CDLL("libmariadb.so.3")
    library.mysql_init.restype = library.mysql_real_connect.restype = ctypes.c_void_p
    library.mysql_error.restype = ctypes.c_char_p
    return library


def log_in_to_postgresql(port, user, password):
    pq = load_libpq()
    target = f"postgres://{user}:{password}@127.0.0.1:{port}/postgres?gssencmode=disable"
    connection = ctypes.c_void_p(pq.PQconnectdb(target.encode()))
    result = "ok" if pq.PQstatus(connection) == 0 else repr(pq.PQerrorMessage(connection))
    pq.PQfinish(connection)
    return result


def log_in_as_role_of_version(port, account, value):
    return log_in_to_postgresql(port, f"{account}_{value[:8]}", value[8:])


def log_in_to_mariadb(port, user, password):
    maria = load_libmariadb()
    connection = ctypes.c_void_p(maria.mysql_init(None))
    login = (b"127.0.0.1", user.encode(), password.encode(), None, port, None, ctypes.c_ulong(0))
    is_accepted = maria.mysql_real_connect(connection, *login)
    result = "ok" if is_accepted else repr(maria.mysql_error(connection))
    maria.mysql_close(connection)
    return result


def log_in_to_redis(port, user, password):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(f"AUTH {user} {password}\r\n".encode())
        response = connection.recv(200)
    return "ok" if response == b"+OK\r\n" else repr(response)


LOG_IN = {
    "postgresql": log_in_as_role_of_version,
    "postgresql-one-role": log_in_to_postgresql,
    "mariadb": log_in_to_mariadb,
    "redis": log_in_to_redis,
}


def hash_password(password):
    return hashlib.sha256(password.encode()).hexdigest()[:8]


def keep_logging_in(source, database, stopped):
    hook_type, port, account = database.split(":")
    name = f"{account.upper()}_PASSWORD"
    while not stopped.wait(PERIOD_S - time.monotonic() % PERIOD_S):
        try:
            value = Path("/run/secrets", name).read_text() if source == "file" else os.environ[name]
            result = LOG_IN[hook_type](int(port), account, value)
        except OSError as error:
            value, result = "", repr(error)
        os.write(1, f"login {account} {hash_password(value)} {result}\n".encode())


def main(source, drain_s, *databases):
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    stopped = threading.Event()
    for database in databases:
        threading.Thread(target=keep_logging_in, args=(source, database, stopped)).start()
    signal.sigwait({signal.SIGTERM})
    time.sleep(float(drain_s))
    stopped.set()


if __name__ == "__main__":
    main(*sys.argv[1:])
