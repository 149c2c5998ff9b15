# The image of the example application, which needs only the small client from `make dist`.
ARG BASE=python:3.15-slim
FROM ${BASE}

ARG VERSION=0.14.0
COPY dist/tiercast_client-${VERSION}-py3-none-any.whl examples/compose/app.py /src/
RUN python3 -m pip install --no-cache-dir /src/*.whl && chmod -R a+rX /src

CMD ["python3", "-u", "/src/app.py"]
