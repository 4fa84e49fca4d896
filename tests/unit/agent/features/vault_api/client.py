"""Sends an HTTP GET request over a Unix socket, as Vault's clients do."""

import contextlib
import http.client
import json
import socket


def get(path, target, headers=None, body=None):
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    with contextlib.closing(connection):
        connection.sock.connect(str(path))
        connection.request("GET", target, body, headers or {})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
