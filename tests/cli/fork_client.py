"""Takes the place of `python` in a command, and lets `fork_server.py` run the script: `fork_client.py FOLDER WORD...`

The script gets this process's streams, variables and signals. It freezes and dies with it, and both end alike.
"""

import json
import os
import signal
import socket
import sys

folder, *words = sys.argv[1:]
link = socket.socket(socket.AF_UNIX)
link.connect(f"{folder}/{'joined' if 'DISTSGD_JOINED' in os.environ else 'alone'}")
request = {"client": os.getpid(), "folder": os.getcwd(), "variables": dict(os.environ), "words": words}  # noqa: PTH109
socket.send_fds(link, [json.dumps(request).encode()], [0, 1, 2])
answers = link.makefile()
script = int(answers.readline())
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(number, lambda number, _: os.killpg(script, number))
code = int(answers.readline())
if code < 0:
    if -code != signal.SIGKILL:
        signal.signal(-code, signal.SIG_DFL)
    os.kill(os.getpid(), -code)
os._exit(code)
