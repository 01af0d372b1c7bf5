"""The dashboard's terminal: a page with a shell in a task, and the WebSocket that connects the two.

`package-lock.json` pins xterm.js, which deploy/package/xterm.py fetches into `xterm/`. That directory is not in git.
"""
