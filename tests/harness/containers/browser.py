"""A script that requests the web UI's login URL in place of a browser, and prints the status."""

ADDRESS = r"http://([\w.]+):(\d+)(/enter/\w+)"
OPEN = """
import sys
from http.client import HTTPConnection
host, port, name, path = sys.argv[1:]
connection = HTTPConnection(host, int(port), timeout=10)
connection.request("GET", path, headers={"Host": f"{name}:{port}"})
print(connection.getresponse().status)
"""
