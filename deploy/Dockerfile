# From the root of the repository: docker build -f deploy/Dockerfile -t flotilla:0.6.0 .
# For a published port, `node --standalone` needs `--bind 0.0.0.0` and a password.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/root/.cache,sharing=locked \
    --mount=type=cache,target=/usr/local/cargo/registry \
    make package

FROM debian:bookworm-slim
# The certificate authorities are for S3 and for importing over TLS.
RUN --mount=type=bind,from=build,source=/src/dist,target=/dist \
    groupadd --gid 10001 flotilla \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/flotilla --shell /usr/sbin/nologin flotilla \
    && install -d -o flotilla -g flotilla /var/lib/flotilla \
    && apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates /dist/flotilla_*.deb \
    && rm -rf /var/lib/apt/lists/*
USER 10001:10001
WORKDIR /var/lib/flotilla
VOLUME /var/lib/flotilla
ENTRYPOINT ["flotilla"]
CMD ["--help"]
