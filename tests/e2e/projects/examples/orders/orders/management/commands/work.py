import signal
import threading

from django.core.management import BaseCommand
from orders import VERSION, journal
from orders.models import Order


class Command(BaseCommand):
    help = "Ship orders. After SIGTERM, finish the one at hand."

    def handle(self, **_options: object) -> None:
        stopping = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
        while not stopping.wait(0.2):
            if (order := Order.objects.filter(shipped_by="").first()) is None:
                continue
            if order.text == "bulk":
                journal.work_until_allowed("bulk order")
            order.shipped_by = VERSION
            order.save()
