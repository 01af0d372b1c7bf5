"""The dashboard's pages: functions from a view of the cluster and a request to HTML (pure).

Nothing here reads a clock or calls a manager. The style sheet is static/dashboard.css; the Content Security Policy
forbids inline styles, so sizes that depend on data are attributes of SVG elements.
"""

from pyswarm.cli.dashboard.pages.router import Page, needs, render
from pyswarm.cli.dashboard.pages.urls import Request, parse_url

__all__ = ["Page", "Request", "needs", "parse_url", "render"]
