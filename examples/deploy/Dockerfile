# In the root of the repository:
#
#   docker build -f examples/deploy/Dockerfile -t kvferry .
#
# The build downloads only the two base images and the Go modules.
#
# The default image has the providers shm and tcp. For RDMA, add --build-arg BASE=IMAGE with an image
# that has libibverbs, its drivers and glibc 2.34 or later, such as that of your engine.
ARG BASE=debian:bookworm-slim

FROM golang:1.26-bookworm AS build
ARG GOPROXY
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION
# The verbs provider needs cgo. It loads libibverbs at run time, so the build needs no RDMA package.
RUN CGO_ENABLED=1 go build -buildvcs=false -ldflags "-X main.version=$VERSION" -o /out/kvferry ./cmd/kvferry

FROM $BASE
COPY --from=build /out/kvferry /usr/local/bin/
# For a trace collector behind HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY LICENSE NOTICE /usr/share/doc/kvferry/
# The engines must run as the same user, or as root.
USER 1000:1000
EXPOSE 7946/udp 7946-7950
ENTRYPOINT ["kvferry"]
CMD ["run"]
