"""`exec` waits for an agent that stops in the middle of a response, as during its restart."""

import socket
import threading

import pytest

from strongroom.agent.cli.exec import Arguments, _wait_for_service

DESCRIPTION = b'{"mounted": true}'
RESPONSE = b'{"v":1,"ok":true,"size":%d}\n%s' % (len(DESCRIPTION), DESCRIPTION)


@pytest.mark.parametrize("sent", [0, 5, len(RESPONSE) - 3])
def test_exec_asks_again_after_a_response_that_was_cut_short(tmp_path, sent):
    def serve():
        for response in (RESPONSE[:sent], RESPONSE):
            with listening.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(response)

    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(tmp_path / "control.sock"))
        listening.listen()
        serving = threading.Thread(target=serve, daemon=True)
        serving.start()
        assert _wait_for_service(Arguments("web", ["true"], tmp_path, 0, "")) == {"mounted": True}
        serving.join()
