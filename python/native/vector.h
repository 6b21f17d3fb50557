// Vectors of 16 bytes, which every x86-64 and arm64 has. Memory is the limit, so wider ones would gain nothing.
#pragma once

#include <stdint.h>
#include <string.h>

enum { VECTOR_BYTES = 16, CACHE_LINE_BYTES = 64 };

#define INLINE static inline __attribute__((always_inline))

// Any address will do: this never faults.
INLINE void prefetch(uintptr_t address) { __builtin_prefetch((const void *)address); }

// load, store:  need no alignment.
// stream:       stores past the CPU's caches, at an aligned address. Other threads see it after end_streams.
// zip_low/high: interleave the items of the first or second halves of two vectors.
// add_products: adds the products of the 32-bit words of two vectors to two totals of 64 bits.

#if defined(__x86_64__)
#include <emmintrin.h>

typedef __m128i vector;

INLINE vector load(const uint8_t *from) { return _mm_loadu_si128((const void *)from); }
INLINE void store(uint8_t *to, vector v) { _mm_storeu_si128((void *)to, v); }
INLINE void stream(uint8_t *to, vector v) { _mm_stream_si128((void *)to, v); }
INLINE void end_streams(void) { _mm_sfence(); }

INLINE vector zip_low(vector a, vector b, uint64_t item) {
	return item == 1 ? _mm_unpacklo_epi8(a, b) : item == 2 ? _mm_unpacklo_epi16(a, b) : _mm_unpacklo_epi32(a, b);
}

INLINE vector zip_high(vector a, vector b, uint64_t item) {
	return item == 1 ? _mm_unpackhi_epi8(a, b) : item == 2 ? _mm_unpackhi_epi16(a, b) : _mm_unpackhi_epi32(a, b);
}

INLINE vector add_products(vector totals, vector a, vector b) {
	vector odd = _mm_mul_epu32(_mm_srli_epi64(a, 32), _mm_srli_epi64(b, 32));
	return _mm_add_epi64(totals, _mm_add_epi64(_mm_mul_epu32(a, b), odd));
}

#elif defined(__aarch64__)
#include <arm_neon.h>

typedef uint8x16_t vector;

INLINE vector load(const uint8_t *from) { return vld1q_u8(from); }
INLINE void store(uint8_t *to, vector v) { vst1q_u8(to, v); }
INLINE void stream(uint8_t *to, vector v) { store(to, v); } // these CPUs notice long writes themselves
INLINE void end_streams(void) {}

INLINE vector zip_low(vector a, vector b, uint64_t item) {
	if (item == 1)
		return vzip1q_u8(a, b);
	return item == 2 ? (vector)vzip1q_u16((uint16x8_t)a, (uint16x8_t)b) : (vector)vzip1q_u32((uint32x4_t)a, (uint32x4_t)b);
}

INLINE vector zip_high(vector a, vector b, uint64_t item) {
	if (item == 1)
		return vzip2q_u8(a, b);
	return item == 2 ? (vector)vzip2q_u16((uint16x8_t)a, (uint16x8_t)b) : (vector)vzip2q_u32((uint32x4_t)a, (uint32x4_t)b);
}

INLINE vector add_products(vector totals, vector a, vector b) {
	uint64x2_t low = vmull_u32(vget_low_u32((uint32x4_t)a), vget_low_u32((uint32x4_t)b));
	return (vector)vaddq_u64((uint64x2_t)totals, vmlal_high_u32(low, (uint32x4_t)a, (uint32x4_t)b));
}

#else
#error "KVFerry needs x86-64 or arm64"
#endif
