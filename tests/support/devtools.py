"""A page in a browser without a network, driven by the DevTools protocol.

with opened([*browser], path) as page:  # `browser` is the fixture of browser.py
    assert page.run("document.title") == "Comparison"
    assert not page.complaints
"""

import base64
import fcntl
import json
import os
import select
import subprocess
from contextlib import contextmanager
from pathlib import Path

from patience import PATIENCE_S, started

COMPLAINTS = ("Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded")
LOCAL = ("file:", "data:", "blob:", "about:")


@contextmanager
def opened(command, path, width=1280, height=900, is_phone=False):
    """A page of a file, once it has loaded; the browser ends with the block."""
    (ours, writes), (reads, theirs) = _pipe(), _pipe()
    connected = ["bash", "-c", f'exec "$@" 3<&{reads} 4>&{writes}', "browser", *command, "--remote-debugging-pipe"]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with started(connected, pass_fds=(reads, writes), start_new_session=True, **quiet) as process:
        os.close(reads)
        os.close(writes)
        try:
            page = Page(ours, theirs)
            page.show(path, width, height, is_phone)
            yield page
            page.command("Browser.close")
            process.wait(PATIENCE_S)
        finally:
            os.close(ours)
            os.close(theirs)


def _pipe():
    """Both ends of a pipe, beyond the numbers that the browser wants for its own."""
    ends = os.pipe()
    moved = tuple(fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 10) for end in ends)
    for end in ends:
        os.close(end)
    return moved


class Page:
    """A page; whatever it logs, throws or asks of a network is in `complaints`."""

    def __init__(self, reads, writes):
        self._reads, self._writes = reads, writes
        self._read, self._sent, self._about = b"", 0, {}
        self._seen = set()
        self.complaints = []

    def show(self, path, width, height, is_phone):
        """Open a file and wait until it has loaded."""
        target = self.command("Target.createTarget", url="about:blank")["targetId"]
        self._about = {"sessionId": self.command("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.command(f"{domain}.enable")
        self.command(
            "Network.emulateNetworkConditions", offline=True, latency=0, downloadThroughput=0, uploadThroughput=0
        )
        self.resize(width, height, is_phone)
        self.command("Page.navigate", url=Path(path).as_uri())
        while "Page.loadEventFired" not in self._seen:
            self._receive()

    def resize(self, width, height, is_phone=False):
        """Give the window another size, in pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone}
        self.command("Emulation.setDeviceMetricsOverride", **size)
        self.command("Emulation.setTouchEmulationEnabled", enabled=is_phone)

    def command(self, method, **parameters):
        """Send a command; returns its result."""
        self._sent += 1
        message = {"id": self._sent, "method": method, "params": parameters} | self._about
        os.write(self._writes, json.dumps(message).encode() + b"\0")
        while (answer := self._receive()).get("id") != self._sent:
            pass
        assert "error" not in answer, (method, answer["error"])
        return answer["result"]

    def run(self, script):
        """The value of a JavaScript expression, awaited if it is a promise."""
        answer = self.command("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def move_to(self, x, y):
        """Point the mouse at a place of the window."""
        self.command("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)

    def click(self, x, y):
        """Click at a place of the window."""
        for kind in ("mousePressed", "mouseReleased"):
            self.command("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def photograph(self, path):
        """Write a picture of the whole page."""
        found = self.command("Page.captureScreenshot", captureBeyondViewport=True)
        Path(path).write_bytes(base64.b64decode(found["data"]))

    def _receive(self):
        while b"\0" not in self._read:
            assert select.select([self._reads], [], [], PATIENCE_S)[0], "the browser does not answer"
            self._read += (found := os.read(self._reads, 1 << 20))
            assert found, "the browser has ended"
        text, _, self._read = self._read.partition(b"\0")
        message = json.loads(text)
        method = message.get("method")
        self._seen.add(method)
        if method in COMPLAINTS:
            self.complaints.append(message["params"])
        if method == "Network.requestWillBeSent" and not message["params"]["request"]["url"].startswith(LOCAL):
            self.complaints.append(message["params"]["request"])
        return message
