// Every limit of the simulated GPU, with its reason.
#pragma once

#include <chrono>
#include <cstddef>

namespace gpu {

// Enough for two servers with two ranks each.
constexpr int DEVICES = 4;

// The PCI bus of the first device. The others follow.
constexpr int FIRST_BUS = 0x17;

// The memory of each device, unless SIMULATED_GPU_MEMORY_MIB is set. Only the pages that are written take the host's memory.
constexpr size_t DEFAULT_MEMORY_MIB = 8 << 10;

// The range of device addresses. None is used twice, so that a stale pointer faults. It lasts for over 50,000 allocations.
constexpr size_t ARENA = 4ul << 40;

// Unused addresses after each allocation, so that a kernel that leaves one does not reach the next.
constexpr size_t GAP = 64 << 20;

// The alignment of allocations and the unit of virtual memory, as on NVIDIA's GPUs.
constexpr size_t GRANULE = 2 << 20;

// The priorities of streams go from 0 to this one: as many as torch uses.
constexpr int HIGHEST_PRIORITY = -3;

// HIP has only one above the default.
constexpr int HIGHEST_PRIORITY_OF_HIP = -1;

// Work that a stream holds before the host has to wait. A real queue is finite too.
constexpr size_t DEPTH = 4096;

// Time until late work runs although the host does not block on it: after a poll, and after the launch of a collective, for which
// another process may wait. A copy that lacks its wait finishes sooner than this.
constexpr auto LAG = std::chrono::milliseconds(50);

// An export looks this often whether the running work has ended, which is announced only if the host waits for that work.
constexpr auto PAUSE_LOOK = std::chrono::milliseconds(1);

// In a seeded order, one piece of work in DELAYED_ONE_IN is delayed by up to MAX_DELAY_US: about a step of a tiny model.
constexpr unsigned DELAYED_ONE_IN = 4;
constexpr unsigned MAX_DELAY_US = 20000;

}  // namespace gpu
