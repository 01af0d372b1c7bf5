import os
from pathlib import Path

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

from . import VERSION, journal
from .models import Order


def state(_request: HttpRequest) -> HttpResponse:
    settings = {"version": VERSION, "pool": os.environ["POOL"], "key": Path("/run/secrets/key").read_text().strip()}
    orders = dict(Order.objects.values_list("text", "shipped_by"))
    return JsonResponse({**settings, "orders": orders, "journal": journal.entries()})


def order(request: HttpRequest) -> HttpResponse:
    Order.objects.create(text=request.body.decode())
    return HttpResponse()


def note(request: HttpRequest) -> HttpResponse:
    journal.note(request.body.decode())
    return HttpResponse()


urlpatterns = [path("", state), path("orders", order), path("journal", note)]
