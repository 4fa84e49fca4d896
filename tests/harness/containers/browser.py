"""What stands in for a browser that opens the web page."""

ADDRESS = r"http://([\w.]+):(\d+)(/enter/\w+)"
OPEN = """
import sys
from http.client import HTTPConnection
host, port, name, path = sys.argv[1:]
connection = HTTPConnection(host, int(port), timeout=10)
connection.request("GET", path, headers={"Host": f"{name}:{port}"})
print(connection.getresponse().status)
"""
