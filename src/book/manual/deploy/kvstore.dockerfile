# The image of a node. Build it in the repository's root:
#
#     docker build --file src/book/manual/deploy/kvstore.dockerfile --tag kvstore .

FROM rust:1-bookworm AS build
COPY Cargo.toml Cargo.lock /source/
COPY src /source/src
RUN cargo install --locked --path /source --bin kvstore --root /built

FROM debian:bookworm-slim
COPY --from=build /built/bin/kvstore /usr/local/bin/
# Error messages refer to the manual.
COPY src/book/manual /usr/local/share/doc/kvstore
ENV KVSTORE_BIND=0.0.0.0 KVSTORE_DATA_DIR=/data
VOLUME /data
# If you put a shell script here, let it run `exec kvstore server`. Otherwise the shell gets the
# SIGTERM of `docker stop`, and the node cannot stop gracefully.
ENTRYPOINT ["kvstore", "server"]
