# Build from the root of the repository:
#     docker build -f examples/deploy/Dockerfile -t revstore:local .

# The full image has the C compiler for the kernels.
FROM python:3.13 AS build
ENV REVSTORE_KERNELS=required
COPY . /src
RUN python -m venv /opt/revstore \
    && /opt/revstore/bin/pip install --no-cache-dir "/src[server,rocksdb,archive,postgres,jwt]"

FROM python:3.13-slim
COPY --from=build /opt/revstore /opt/revstore
RUN useradd --uid 10001 --user-group --no-create-home revstore \
    && install -d -o revstore -g revstore -m 0700 /var/lib/revstore
ENV PATH=/opt/revstore/bin:$PATH
USER 10001:10001
WORKDIR /var/lib/revstore
VOLUME /var/lib/revstore
EXPOSE 2379 2380

HEALTHCHECK CMD ["python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:2381/readyz', timeout=5)"]
ENTRYPOINT ["revstore"]
CMD ["serve", "--data-dir=/var/lib/revstore/data", \
     "--listen-client-urls=http://0.0.0.0:2379", \
     "--advertise-client-urls=http://127.0.0.1:2379", \
     "--listen-metrics-urls=http://127.0.0.1:2381", \
     "--auto-compaction-retention=24h"]
