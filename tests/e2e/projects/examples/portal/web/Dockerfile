FROM registry:5000/python:stable AS base
WORKDIR /app

FROM base AS licensed
RUN --mount=type=secret,id=license,required=true cut -d- -f1 /run/secrets/license > edition

FROM base AS production
COPY --from=licensed /app/edition .
COPY portal.py .
USER nobody
CMD ["python3", "portal.py"]

FROM production AS development
CMD ["python3", "-m", "pdb", "portal.py"]
