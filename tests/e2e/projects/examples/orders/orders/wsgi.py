from django.core.wsgi import get_wsgi_application

from . import VERSION

if VERSION.endswith("bad"):
    raise RuntimeError(f"version {VERSION} cannot serve")

application = get_wsgi_application()
