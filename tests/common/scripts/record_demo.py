#!/usr/bin/env python3
"""Records the README's animation from the real demo: the leader is killed, and then restarted.

    cargo build --release
    tests/common/scripts/record_demo.py target/release/kvstore src/book/assets/demo.gif

Needs chromium, ffmpeg and the ports 8080 to 8082. The animation plays at the speed at which it was
recorded. It is cropped to the nodes and their logs, and the README shows it without scaling. It
shows no lab, so that it gives away no answer. Install the font Inter, which the page prefers.
"""

import base64
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# The layout of a phone, so that the animation is legible on one. Each log is below its node.
WIDTH = 456
HEIGHT = 1200
MARGIN = 8
FRAMES_PER_SECOND = 10
BYTES_MAX = 1_500_000

# The script of the animation, in seconds.
WARM_UP = 3
BEFORE_KILL = 3
AFTER_ELECTION = 4
AFTER_RESTART = 2
AFTER_CLIENTS_STOP = 2
LAST_FRAME = 3

WAIT_MAX = 20


class Browser:
    """A headless Chromium, controlled through the DevTools protocol on a pair of pipes."""

    def __init__(self, profile):
        # Chromium reads commands from descriptor 3, and writes replies to descriptor 4.
        command = 'exec chromium "$@" 3<&0 4>&1 >/dev/null 2>&1'
        options = ["--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars",
                   "--disable-background-networking", "--disable-component-update", "--no-proxy-server",
                   f"--window-size={WIDTH},{HEIGHT + 200}", "--remote-debugging-pipe",
                   f"--user-data-dir={profile}"]
        self.process = subprocess.Popen(["sh", "-c", command, "sh", *options],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.unread = b""
        self.last_id = 0
        self.session = None
        self.frames = []

        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]

    def send(self, method, **params):
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": params}
        if self.session:
            message["sessionId"] = self.session
        self.process.stdin.write(json.dumps(message).encode() + b"\0")
        self.process.stdin.flush()
        return self.last_id

    def receive(self):
        while b"\0" not in self.unread:
            chunk = os.read(self.process.stdout.fileno(), 1 << 20)
            if not chunk:
                sys.exit("chromium has exited; is it installed?")
            self.unread += chunk
        message, self.unread = self.unread.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        """Sends a command and returns its result. Collects the frames that arrive meanwhile."""
        request_id = self.send(method, **params)
        while True:
            message = self.receive()
            if message.get("id") == request_id:
                if "error" in message:
                    sys.exit(f"{method} failed: {message['error']}")
                return message["result"]

            if message.get("method") == "Page.screencastFrame":
                frame = message["params"]
                self.frames.append((frame["metadata"]["timestamp"], frame["data"]))
                self.send("Page.screencastFrameAck", sessionId=frame["sessionId"])

    def evaluate(self, expression):
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        if "exceptionDetails" in result:
            sys.exit(f"{expression} failed: {result['result'].get('description')}")
        return result["result"].get("value")

    def watch(self, seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.evaluate("0")
            time.sleep(0.02)

    def watch_until(self, condition):
        deadline = time.monotonic() + WAIT_MAX
        while not self.evaluate(condition):
            if time.monotonic() > deadline:
                sys.exit(f"gave up waiting for {condition}")
            time.sleep(0.02)

    def watch_until_text(self, element_id, text):
        self.watch_until(f"document.getElementById({element_id!r})?.textContent.includes({text!r})")

    def click(self, element_id):
        self.evaluate(f"document.getElementById({element_id!r}).click()")

    def close(self):
        self.session = None
        with contextlib.suppress(BrokenPipeError):
            self.send("Browser.close")
        self.process.wait()


@contextlib.contextmanager
def running_demo(program, *options):
    """Runs the demo, and yields the address of its page."""
    demo = subprocess.Popen([program, "server", "--demo", *options],
                            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
    try:
        line = next((line for line in demo.stdout if line.startswith("Open ")), None)
        if line is None:
            sys.exit("the demo did not start")
        yield line.split()[1]
    finally:
        demo.terminate()
        demo.wait()


def record(browser, address):
    """Breaks the cluster, and returns the part of the window to keep, as ffmpeg's crop filter wants it."""
    browser.call("Emulation.setDeviceMetricsOverride",
                 width=WIDTH, height=HEIGHT, deviceScaleFactor=1, mobile=False)
    browser.call("Page.navigate", url=address)
    browser.watch_until_text("guide-label", "Introduction")
    browser.click("skip-introduction")
    browser.watch(WARM_UP)

    browser.call("Page.startScreencast", format="png")
    browser.watch(BEFORE_KILL)
    browser.evaluate("document.querySelector('[data-role=leader] .kill').click()")
    browser.watch_until_text("guide-title", "took over")
    browser.watch(AFTER_ELECTION)

    browser.click("guide-action")
    browser.watch_until_text("guide-title", "All nodes follow")
    browser.watch(AFTER_RESTART)

    # With the clients paused, all three nodes end on the same value.
    browser.click("pause-clients")
    browser.watch(AFTER_CLIENTS_STOP)
    browser.watch_until("document.getElementById('losses').classList.contains('good')")
    browser.call("Page.stopScreencast")

    head = browser.evaluate("document.getElementById('cluster-head').getBoundingClientRect().toJSON()")
    body = browser.evaluate("document.getElementById('cluster-body').getBoundingClientRect().toJSON()")
    return ":".join(str(round(pixels)) for pixels in
                    [body["width"], body["bottom"] - head["top"], body["left"], head["top"]])


def encode(frames, crop, folder, output):
    """Writes a GIF in which each frame stays for as long as it was on the screen."""
    # Frames may arrive out of order, and ffmpeg rejects a negative duration.
    frames = sorted(frames)

    playlist = []
    for number, ((shown_at, image), (replaced_at, _)) in enumerate(zip(frames, frames[1:])):
        (folder / f"{number}.png").write_bytes(base64.b64decode(image))
        playlist.append(f"file {number}.png\nduration {replaced_at - shown_at:.3f}\n")
    (folder / "playlist").write_text("".join(playlist))

    filters = (f"crop={crop},pad=iw+{2 * MARGIN}:ih+{2 * MARGIN}:{MARGIN}:{MARGIN}:white,"
               f"fps={FRAMES_PER_SECOND},split[a][b];[a]palettegen[palette];"
               "[b][palette]paletteuse=dither=none:diff_mode=rectangle")
    subprocess.run(["ffmpeg", "-loglevel", "error", "-y", "-f", "concat", "-i", folder / "playlist",
                    "-filter_complex", filters, "-final_delay", str(100 * LAST_FRAME), output],
                   check=True)


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, output = sys.argv[1:]

    with tempfile.TemporaryDirectory() as folder:
        with running_demo(program) as address:
            with contextlib.closing(Browser(Path(folder) / "profile")) as browser:
                crop = record(browser, address)
        encode(browser.frames, crop, Path(folder), output)

    size = os.path.getsize(output)
    print(f"{output}: {size} bytes, from {len(browser.frames)} frames")
    if size > BYTES_MAX:
        sys.exit(f"that is more than the limit of {BYTES_MAX} bytes")


if __name__ == "__main__":
    main()
