"""Runs unmodified fence agents in forks of one interpreter.

Most of an agent's CPU time goes into starting Python and importing libraries. This server does both
once. A client sends its process id, and gets the exit code in one octet. Its arguments are the
agent's path, or `-c CODE PATH ...`.
"""

import ast
import atexit
import contextlib
import fcntl
import functools
import os
import socket
import sys
import traceback


@functools.cache
def load(path):
    """Compiles an agent, and imports what it imports."""
    with open(path, encoding="utf-8") as file:
        tree = ast.parse(file.read(), path)
    for node in ast.walk(tree):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            try:
                exec(compile(ast.Module([node], []), path, "exec"), {})
            except ImportError:
                pass  # The agent meets this error itself.
    return compile(tree, path, "exec")


def run(client, pid, arguments, code):
    # SIGIO ends this process when the client is killed.
    fcntl.fcntl(client, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(client, fcntl.F_SETFL, os.O_ASYNC)
    for fd, mode in enumerate([os.O_RDONLY, os.O_WRONLY, os.O_WRONLY]):
        theirs = os.open(f"/proc/{pid}/fd/{fd}", mode | os.O_NONBLOCK)
        os.set_blocking(theirs, True)
        os.dup2(theirs, fd)
        os.close(theirs)
    sys.stdout = open(1, "w", encoding="utf-8", closefd=False)
    sys.argv, status = arguments, 0
    try:
        exec(code, {"__name__": "__main__"})
    except SystemExit as end:
        status = end.code or 0
    except BaseException:
        traceback.print_exc()
        status = 1
    if not isinstance(status, int):
        print(status, file=sys.stderr)
        status = 1
    atexit._run_exitfuncs()
    if not sys.stdout.closed:
        sys.stdout.flush()
    client.send(bytes([status & 255]))


sys.path.append("/usr/share/fence")
server = socket.socket(socket.AF_UNIX)
server.bind("/run/devices/forks")
server.listen()
if os.fork():
    sys.exit()
while True:
    with server.accept()[0] as client:
        pid = client.recv(4096).decode()
        try:
            with open(f"/proc/{int(pid)}/cmdline", encoding="utf-8") as file:
                arguments = file.read().split("\0")[1:-1]
            prelude = arguments.pop(1) if arguments[0] == "-c" else None
        except (OSError, ValueError, IndexError):
            continue  # The client was killed meanwhile.
        code = load("/usr/sbin/" + os.path.basename(arguments[bool(prelude)]))
        if not os.fork():
            try:
                run(client, pid, arguments, prelude or code)
            finally:
                os._exit(0)
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
