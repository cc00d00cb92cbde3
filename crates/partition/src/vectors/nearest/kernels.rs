//! The inner loops. `multiversion` compiles each for several instruction sets and selects one at run time. NEON is part
//! of the baseline of AArch64.

/// Exceeds the relative rounding error of a sum of 4,096 terms in 32 lanes of `f32`.
pub const ROUNDING: f64 = 2e-5;

/// Defines the sum of a term over two slices of equal length. Its independent partial sums permit vectorization.
macro_rules! kernel {
    ($name:ident, $element:ty, [$sum:ty; $lanes:literal], $term:expr) => {
        #[multiversion::multiversion(targets("x86_64+avx512f+avx512bw+avx512vl", "x86_64+avx2"))]
        pub fn $name(left: &[f32], right: &[$element]) -> $sum {
            let term: fn($sum, $sum) -> $sum = $term;
            let (left, left_rest) = left.as_chunks::<$lanes>();
            let (right, right_rest) = right.as_chunks::<$lanes>();
            let mut sums: [$sum; $lanes] = [0.0; $lanes];
            for (left, right) in left.iter().zip(right) {
                for lane in 0..$lanes {
                    sums[lane] += term(left[lane].into(), right[lane].into());
                }
            }
            let rest = left_rest.iter().zip(right_rest);
            total(&sums) + rest.map(|(a, b)| term((*a).into(), (*b).into())).sum::<$sum>()
        }
    };
}

/// Not inlined, because the vectorizer would then narrow the main loop to the width of this one.
#[inline(never)]
fn total<T: Copy + Default + std::ops::Add<Output = T>, const LANES: usize>(
    sums: &[T; LANES],
) -> T {
    let add = |sum: [T; 4], part: &[T; 4]| std::array::from_fn(|lane| sum[lane] + part[lane]);
    let [a, b, c, d] = sums.as_chunks().0.iter().fold([T::default(); 4], add);
    a + b + c + d
}

kernel!(dot, f32, [f64; 16], |a, b| a * b);
kernel!(squared_distance, f32, [f64; 16], |a, b| (a - b) * (a - b));
// The next two kernels sum in `f32`, and can overflow.
kernel!(squared_distance_f32, f32, [f32; 32], |a, b| (a - b) * (a - b));
kernel!(dot_with_code, i8, [f32; 32], |a, b| a * b);

pub fn norm(vector: &[f32]) -> f64 {
    dot(vector, vector).sqrt()
}

pub fn difference(left: &[f32], right: &[f32]) -> Vec<f32> {
    left.iter().zip(right).map(|(a, b)| a - b).collect()
}
