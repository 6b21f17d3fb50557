# Adds KVFerry to an engine's image, for x86-64 or arm64. In the root of the repository:
#
#   make wheels
#   docker build -f examples/deploy/Dockerfile --build-arg BASE=lmsysorg/sglang:v1.0.2 -t sglang-kvferry .
#   docker build -f examples/deploy/Dockerfile --build-arg BASE=vllm/vllm-openai:v0.36.0 -t vllm-kvferry .
#
# The image keeps its entry point. A node in a container of its own runs the command "kvferry run" of the same image,
# or, without RDMA, of one with BASE=python:3.15-slim.
ARG BASE=lmsysorg/sglang:v1.0.2
FROM $BASE

# Installing needs root, and a Dockerfile can return to the base image's user only if it is told the number.
ARG RUN_AS=0
RUN [ "$(id -u)" = "$RUN_AS" ] || { echo "RUN_AS is $RUN_AS, want the image's user: add --build-arg RUN_AS=$(id -u)"; exit 1; }
USER 0

# An environment that uv has made has no pip. Only an image without protobuf needs a registry.
RUN --mount=type=bind,source=dist,target=/wheels \
    if python3 -m pip --version; then install="python3 -m pip install"; else install="uv pip install --python python3"; fi && \
    PIP_BREAK_SYSTEM_PACKAGES=1 UV_BREAK_SYSTEM_PACKAGES=1 $install --no-cache-dir /wheels/kvferry-*_"$(uname -m)".whl

USER $RUN_AS
# Shows whether the image has libibverbs, which RDMA needs.
RUN kvferry version && kvferry doctor
