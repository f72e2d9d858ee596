# In the project's root: docker build -f config/deploy/Dockerfile -t ringwork .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN rustup component add llvm-tools
# The caches keep the compiled dependencies between two builds, and all checkouts share them. Cargo compares only the
# times of files, so without `touch` it could keep the code of another checkout. The locks let one build run at a time.
RUN --mount=type=cache,sharing=locked,target=/usr/local/cargo/registry \
    --mount=type=cache,sharing=locked,id=ringwork-target,target=/source/target \
    find . -path ./target -prune -o -exec touch --no-create {} + \
    && scripts/pgo-build.sh && cp target/pgo/ringwork /ringwork

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --home-dir /var/lib/ringwork ringwork \
    && install --directory --owner ringwork --mode 0700 /var/lib/ringwork
# The root certificates, for HTTPS to S3, to identity providers, and in effects.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /ringwork /usr/local/bin/ringwork

# The files for Compose and Kubernetes add the settings that secure the node and connect it to the others.
ENV RINGWORK__NODE__DATA_DIR=/var/lib/ringwork/data \
    RINGWORK__KV__PB_ADDRESS=0.0.0.0:8087 \
    RINGWORK__HTTP__ADDRESS=0.0.0.0:8098
USER 10001
VOLUME /var/lib/ringwork
EXPOSE 8098 8099
EXPOSE 8087
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["ringwork", "wait", "ready", "--timeout", "3s"]
ENTRYPOINT ["ringwork"]
CMD ["start"]
