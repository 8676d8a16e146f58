"""A Django site for test_processes, whose client is created at import time."""

import os
from typing import Any

import django.conf  # type: ignore[import]
import django.core.wsgi  # type: ignore[import]
import django.db  # type: ignore[import]
import django.http  # type: ignore[import]
import django.urls  # type: ignore[import]

import parley.blocking

client = parley.blocking.connect(lazy="LAZY" in os.environ)


def view(request: Any, text: str) -> Any:
    reply = client.request("a", "meet", text, timeout=120)
    with django.db.connection.cursor() as cursor:
        return django.http.HttpResponse(cursor.execute("select upper(%s)", [reply.text]).fetchone()[0])


django.conf.settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DEBUG_PROPAGATE_EXCEPTIONS=True, USE_I18N=False, LOGGING_CONFIG=None,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
urlpatterns = [django.urls.path("<text>", view)]
application = django.core.wsgi.get_wsgi_application()
