"""`pyswarm dashboard`: a web server on the user's machine that shows the cluster in a browser.

It is a client of the managers, with the rights of whoever runs it. `mirror.py` and `fetchers.py` read the cluster into
the records of `records.py`, `pages/` renders those as HTML, and `tab.py` sends what has changed over a WebSocket.
`static/dashboard.js` describes what the script expects of the HTML.
"""
