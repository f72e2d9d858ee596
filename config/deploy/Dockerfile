# From the root of the repository: docker build -f config/deploy/Dockerfile -t ringwork .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked --features s3 --bin ringwork

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --home-dir /var/lib/ringwork ringwork \
    && install --directory --owner ringwork --mode 0700 /var/lib/ringwork
# For HTTPS to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /source/target/dist/ringwork /usr/local/bin/ringwork

# Other containers need an address for this one: set RINGWORK__CLUSTER__ADDRESS and RINGWORK__CLUSTER__ADVERTISE, as
# compose.yaml does. Until the cluster is secured, publish the port only to 127.0.0.1.
ENV RINGWORK__NODE__DATA_DIR=/var/lib/ringwork/data \
    RINGWORK__HTTP__ADDRESS=0.0.0.0:8098 \
    RINGWORK__KV__PB_ADDRESS=0.0.0.0:8087
USER 10001
VOLUME /var/lib/ringwork
EXPOSE 8087 8098 8099
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["ringwork", "wait", "ready", "--timeout", "3s"]
ENTRYPOINT ["ringwork"]
CMD ["start"]
