SECRET_KEY = "only-for-tests"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["orders"]
ROOT_URLCONF = "orders.urls"
WSGI_APPLICATION = "orders.wsgi.application"
USE_TZ = False
TIME_ZONE = None
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "orders",
        "USER": "orders",
        "PASSWORD": "only-for-tests",
    }
}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
