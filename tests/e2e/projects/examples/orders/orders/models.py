from django.db import models


class Order(models.Model):
    text = models.TextField()
    shipped_by = models.TextField(default="")
