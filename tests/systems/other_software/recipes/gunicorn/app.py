"""A WSGI application that reads a token at startup, and accepts only requests with that token."""

from pathlib import Path

TOKEN = Path("/run/secrets/api-token").read_text()


def app(request, start_response):
    start_response("200 OK" if request["HTTP_AUTHORIZATION"] == TOKEN else "401 Unauthorized", [])
    return []
