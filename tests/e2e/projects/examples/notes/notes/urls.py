from django.http import HttpRequest, HttpResponse
from django.urls import path

from .models import Note


def notes(request: HttpRequest) -> HttpResponse:
    if request.method == "POST":
        Note.objects.create(text=request.body.decode())
    return HttpResponse("\n".join(["release-1", *Note.objects.values_list("text", flat=True)]))


urlpatterns = [path("", notes)]
