#include "textflag.h"

// Adds the products of eight words. VPMULUDQ takes every second word, so the second product has the bytes shifted by one word,
// and the weights loaded one word later.
#define EIGHT(at, even, odd) \
	VMOVDQU at(SI), Y0; \
	VPSRLQ $32, Y0, Y1; \
	VPMULUDQ at(DI), Y0, Y0; \
	VPMULUDQ (at+4)(DI), Y1, Y1; \
	VPADDQ Y0, even, even; \
	VPADDQ Y1, odd, odd

// func vectorLines(p *byte, n int, w *Weights, line, ahead uint64) uint64
TEXT ·vectorLines(SB), NOSPLIT, $0-48
	MOVQ p+0(FP), SI
	MOVQ n+8(FP), CX
	MOVQ w+16(FP), DI
	MOVQ line+24(FP), R8
	MOVQ ahead+32(FP), R12
	MOVQ $0xBF58476D1CE4E5B9, R9
	MOVQ $0x94D049BB133111EB, R10
	XORQ R11, R11
line:
	PREFETCHT0 (SI)(R12*1)
	PREFETCHT0 64(SI)(R12*1)
	PREFETCHT0 128(SI)(R12*1)
	PREFETCHT0 192(SI)(R12*1)
	VPXOR Y2, Y2, Y2
	VPXOR Y3, Y3, Y3
	EIGHT(0, Y2, Y3)
	EIGHT(32, Y2, Y3)
	EIGHT(64, Y2, Y3)
	EIGHT(96, Y2, Y3)
	EIGHT(128, Y2, Y3)
	EIGHT(160, Y2, Y3)
	EIGHT(192, Y2, Y3)
	EIGHT(224, Y2, Y3)
	VPADDQ Y3, Y2, Y2
	VEXTRACTI128 $1, Y2, X3
	VPADDQ X3, X2, X2
	VPSHUFD $0xEE, X2, X3
	VPADDQ X3, X2, X2
	VMOVQ X2, BX

	// Mix(line) | 1
	MOVQ R8, AX
	SHRQ $30, AX
	XORQ R8, AX
	IMULQ R9, AX
	MOVQ AX, DX
	SHRQ $27, DX
	XORQ DX, AX
	IMULQ R10, AX
	MOVQ AX, DX
	SHRQ $31, DX
	XORQ DX, AX
	ORQ $1, AX

	IMULQ BX, AX
	ADDQ AX, R11
	INCQ R8
	ADDQ $256, SI
	DECQ CX
	JNZ line
	VZEROUPPER
	MOVQ R11, ret+40(FP)
	RET
