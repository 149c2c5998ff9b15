# The image of the example application, which needs only the small client.
ARG BASE=python:3.15-slim
FROM ${BASE}

COPY . /src
RUN python3 -m pip install --no-cache-dir --constraint /src/requirements.lock /src/client

CMD ["python3", "-u", "/src/examples/compose/app.py"]
